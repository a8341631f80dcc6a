//! A replica for tests: it synchronizes with a node, and returns the commands of the stream.

use std::net::SocketAddr;

use super::Client;

/// The connection of a replica that gets the changes of a node.
pub struct Replica {
    client: Client,
    /// The replication ID of the node.
    pub id: String,
    /// The offset after the last command that was read.
    pub offset: u64,
    /// The snapshot. Empty after a partial resynchronization.
    pub snapshot: Vec<u8>,
}

impl Replica {
    /// Asks for a snapshot, and reads it.
    #[track_caller]
    pub fn sync(address: SocketAddr) -> Replica {
        let mut replica = Replica::begin(address);
        replica.finish();
        replica
    }

    /// Asks for a snapshot, and reads the first reply.
    #[track_caller]
    pub fn begin(address: SocketAddr) -> Replica {
        let mut client = introduced(address);
        client.send(&["PSYNC", "?", "-1"]);
        Replica::of_reply(client)
    }

    /// Reads the snapshot.
    #[track_caller]
    pub fn finish(&mut self) {
        self.receive();
        self.acknowledge();
    }

    /// Reads the snapshot, and does not acknowledge it.
    #[track_caller]
    pub fn receive(&mut self) {
        self.snapshot = self.client.read_snapshot();
    }

    /// Asks for the changes after an offset. If the node sends a snapshot instead, it is not read.
    #[track_caller]
    pub fn resume(address: SocketAddr, id: &str, offset: u64) -> Result<Replica, Replica> {
        let mut client = introduced(address);
        client.send(&["PSYNC", id, &(offset + 1).to_string()]);
        let line = client.read_line();
        match line.strip_prefix("+CONTINUE ") {
            Some(id) => Ok(Replica { client, id: id.into(), offset, snapshot: Vec::new() }),
            None => Err(Replica::of_line(client, &line)),
        }
    }

    fn of_reply(mut client: Client) -> Replica {
        let line = client.read_line();
        Replica::of_line(client, &line)
    }

    fn of_line(client: Client, line: &str) -> Replica {
        let words: Vec<&str> = line.split(' ').collect();
        let ["+FULLRESYNC", id, offset] = words[..] else { panic!("{line}") };
        let offset = offset.parse().expect("an offset");
        Replica { client, id: id.into(), offset, snapshot: Vec::new() }
    }

    /// Reads the next command of the stream that is not PING.
    #[track_caller]
    pub fn command(&mut self) -> String {
        loop {
            let (command, bytes) = self.client.read_raw();
            self.offset += bytes.len() as u64;
            let words = command.texts().join(" ");
            if words != "PING" {
                return words;
            }
        }
    }

    /// Compares the next commands of the stream.
    #[track_caller]
    pub fn expect(&mut self, commands: &[&str]) {
        for expected in commands {
            assert_eq!(&self.command(), expected);
        }
    }

    /// Reads the stream until the node closes the connection.
    pub fn rest(mut self) -> String {
        self.client.rest()
    }

    /// Acknowledges everything that was read.
    pub fn acknowledge(&mut self) {
        self.client.send(&["REPLCONF", "ACK", &self.offset.to_string()]);
    }

    /// Sends a request on the connection.
    pub fn send(&mut self, line: &str) {
        self.client.send_line(line);
    }

    /// Whether the node has closed the connection.
    pub fn is_closed(&mut self) -> bool {
        self.client.is_closed()
    }
}

/// Connects, and introduces the replica with REPLCONF.
fn introduced(address: SocketAddr) -> Client {
    let mut client = Client::connect(address);
    client
        .expect(&[("REPLCONF listening-port 6399", "OK"), ("REPLCONF capa eof capa psync2", "OK")]);
    client
}
