//! Slot migrations of values that take many commands: vector sets, and large indexed keys.

use common::cluster::start_cluster;
use common::search::dialogue;
use common::{Client, field, wait_until};
use fastrand::Rng;

const ELEMENTS: u64 = 100;

/// Returns the sorted neighbours of each element, by layer.
fn graph(client: &mut Client) -> Vec<Vec<Vec<String>>> {
    let mut elements = Vec::new();
    for element in 1..ELEMENTS {
        let reply = client.run(&format!("VLINKS {{b}}set {element}"));
        let mut layers = Vec::from_iter(reply.items().iter().map(|layer| layer.texts()));
        for layer in &mut layers {
            layer.sort();
        }
        elements.push(layers);
    }
    elements
}

#[test]
fn the_graph_moves_and_large_keys_are_indexed() {
    let mut members = start_cluster(2, &[("appendonly", "yes")]);
    let mut source = members[0].connect();
    dialogue(
        &mut source,
        &[
            ("FT.CREATE hashes SCHEMA f0 TAG f499 TAG", "OK"),
            ("FT.CREATE documents ON JSON SCHEMA $.*.name AS name TAG", "OK"),
        ],
    );

    // A low EF and a removal give a graph that differs from a new one.
    let mut rng = Rng::with_seed(1);
    for element in 0..ELEMENTS {
        let vector = format!("VALUES 3 {} {} {}", rng.f32(), rng.f32(), rng.f32());
        source.run(&format!("VADD {{b}}set {vector} {element} M 4 EF 4"));
    }
    source.run("VREM {b}set 0");
    let links = graph(&mut source);

    source.load_lines(500, |n| format!("HSET {{b}}hash f{n} v{n}")).unwrap();
    let padding = "x".repeat(2000);
    let users = (0..300).map(|n| format!(r#""u{n}":{{"name":"n{n}","a":null,"b":"{padding}"}}"#));
    source.call(&["JSON.SET", "{b}json", "$", &format!("{{{}}}", Vec::from_iter(users).join(","))]);

    let slot = source.run("CLUSTER KEYSLOT b").int();
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", members[1].id());
    dialogue(&mut source, &[(&request, "OK")]);
    let mut target = members[1].connect();
    wait_until("the move", || !target.run("VCARD {b}set").is_error());

    assert_eq!(graph(&mut target), links);
    dialogue(
        &mut target,
        &[
            ("FT.SEARCH hashes '@f0:{v0} @f499:{v499}' NOCONTENT", "[1, {b}hash]"),
            ("FT.SEARCH documents '@name:{n0} @name:{n299}' NOCONTENT", "[1, {b}json]"),
        ],
    );

    members[1].stop();
    members[1].start_again().unwrap();
    let mut target = members[1].connect();
    wait_until("the load", || field(&mut target, "loading") == "0");
    wait_until("the slot", || !target.run("VCARD {b}set").is_error());
    assert_eq!(graph(&mut target), links);
}
