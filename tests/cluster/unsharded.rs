//! `cluster-databases 0`, and the ways in which existing data gets into unsharded databases.

use std::fs;

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::{Client, configure, wait_until};
use redis_rust::{Config, Server};

const UNSHARDED: (&str, &str) = ("cluster-databases", "0");

fn plain(member: &Member) -> Client {
    Client::connect(member.standalone_address())
}

fn move_slot(slot: u16, source: &Member, target: &Member) {
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id());
    source.connect().expect(&[(&request, "OK")]);
    wait_until("the migration", || {
        source.connect().ask("CLUSTER GETSLOTMIGRATIONS").contains("success")
    });
}

#[test]
fn database_0_mixes_any_keys_and_moves_as_a_whole() {
    let mut members = start_cluster(2, &[UNSHARDED, ("appendonly", "yes")]);
    plain(&members[1]).expect(&[
        ("FT.CREATE index SCHEMA title TEXT", "OK"),
        ("HSET a title word", "(integer) 1"),
        ("EVAL return(redis.call('RENAME','a','b')) 0", "OK"),
    ]);

    // The answer on the regular port does not depend on whether the node has the database.
    for member in &members {
        let script = "EVAL redis.call('DEL','b') 0";
        for request in ["HLEN b", "SET a 1", "DEL a b", script, "FT.SEARCH index word"] {
            let reply = member.connect().ask(request);
            assert!(reply.contains("Connect to the standalone-port"), "{request}: {reply}");
        }
    }
    let mut owner = members[0].connect();
    owner.expect(&[("SELECT 0", "OK"), ("DBSIZE", "(integer) 1"), ("SPUBLISH b m", "(integer) 0")]);
    assert!(owner.ask("SPUBLISH a m").contains("MOVED"));
    let open = format!("CLUSTER SETSLOT 0 MIGRATING {}", members[1].id());
    assert!(owner.ask(&open).contains("unsharded database 0"));

    move_slot(0, &members[0], &members[1]);
    members[1].stop();
    members[1].start_again().unwrap();
    wait_for_cluster(&members);
    for member in &members {
        plain(member).expect(&[("HGET b title", "\"word\""), ("DBSIZE", "(integer) 1")]);
        wait_until("the index", || plain(member).ask("FT.SEARCH index word").contains("\"b\""));
    }
}

#[test]
fn a_node_with_slots_refuses_to_change_the_sharding_of_its_keys() {
    for (old, new, appendonly) in
        [("0", "1", "no"), ("1", "0", "no"), ("0", "1", "yes"), ("1", "0", "yes")]
    {
        let mut members =
            start_cluster(1, &[("cluster-databases", old), ("appendonly", appendonly)]);
        plain(&members[0]).expect(&[("SET a 1", "OK"), ("SAVE", "OK")]);
        members[0].stop();

        let config = members[0].config().set("cluster-databases", new).unwrap();
        let error = Server::bind(config).and_then(Server::run).unwrap_err().to_string();
        assert!(error.contains("cluster-databases"), "{error}");
    }
}

#[test]
fn the_files_of_a_standalone_server_start_a_cluster() {
    for (sharded, appendonly) in [("0", "no"), ("1", "no"), ("0", "yes"), ("1", "yes")] {
        let settings = [
            ("cluster-databases", sharded),
            ("appendonly", appendonly),
            ("save", ""),
            ("cluster-require-full-coverage", "no"),
        ];
        let mut member = Member::start(&settings);
        member.stop();
        member.remove_directory();
        fs::create_dir(member.directory()).unwrap();

        let config = Config::default().port(0).dir(member.directory()).unwrap();
        let standalone = Server::bind(configure(config, &settings)).unwrap().spawn();
        Client::connect(standalone.addresses()[0]).expect(&[
            ("MSET page 1 moved 2", "OK"),
            ("MOVE moved 1", "(integer) 1"),
            ("SELECT 1", "OK"),
            ("RPUSH todo a b", "(integer) 2"),
            ("SAVE", "OK"),
        ]);
        drop(standalone);

        member.start_again().unwrap();
        wait_until("the node claims its slots", || {
            member.cluster_info("cluster_slots_assigned") != "0"
        });

        // With slots, the node would refuse the original files.
        member.stop();
        member.start_again().unwrap();
        wait_until("the node serves", || plain(&member).ask("GET page") == "\"1\"");
        plain(&member).expect(&[
            ("SELECT 1", "OK"),
            ("GET moved", "\"2\""),
            ("LMOVE todo done LEFT RIGHT", "\"a\""),
        ]);
    }
}
