//! The Sentinel client of redis-rs. See faults/scenarios/sentinel_clients.rs for its interface.

use std::time::Duration;

use redis::sentinel::{SentinelClient, SentinelNodeConnectionInfo, SentinelServerType};
use redis::{Commands, Connection, RedisConnectionInfo, RedisResult};

const TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(5);

fn connect(sentinel: &mut SentinelClient) -> RedisResult<Connection> {
    let connection = sentinel.get_client()?.get_connection_with_timeout(TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

fn main() -> RedisResult<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, key, hosts @ ..] = &arguments[..] else { panic!("usage: NAME KEY HOST...") };
    let urls: Vec<String> = hosts.iter().map(|host| format!("redis://{host}:26379")).collect();
    let database = RedisConnectionInfo::default().set_db(3);
    let node = SentinelNodeConnectionInfo::default().set_redis_connection_info(database);
    let mut sentinel =
        SentinelClient::build(urls, name.clone(), Some(node), SentinelServerType::Master)?;
    // The library leaves it to the application to connect again after an error.
    let mut kept = None;
    for number in 0u64.. {
        let connection = kept.take().map_or_else(|| connect(&mut sentinel), Ok);
        match connection.and_then(|mut it| it.rpush(key, number).map(|()| it)) {
            Ok(connection) => {
                println!("{number}");
                kept = Some(connection);
            }
            Err(error) => eprintln!("{number} {error}"),
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
