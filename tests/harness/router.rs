//! A cluster client for the keys of one slot. It follows redirections, and stays with a node as
//! long as this node serves it, as client libraries do. The caller decides about retries.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::client::Client;
use super::resp::{Reply, encode};

const REDIRECTIONS_MAX: usize = 5;

/// The slot of a key without a hash tag.
pub fn slot_of(key: &str) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(key.as_bytes()) % 16_384
}

/// Why a command has no reply.
pub enum Failure {
    NotSent,
    /// The command may take effect at any later time.
    NoReply,
}

pub struct Router {
    /// The nodes that the client tries in turn when it knows no better.
    nodes: Vec<SocketAddr>,
    owner: SocketAddr,
    timeout: Duration,
    connections: HashMap<SocketAddr, Client>,
}

impl Router {
    /// `timeout` applies to connecting, and to each reply.
    pub fn new(nodes: Vec<SocketAddr>, timeout: Duration) -> Router {
        Router { owner: nodes[0], nodes, timeout, connections: HashMap::new() }
    }

    /// Returns the node that was asked last, and its reply. After an error, the next call begins at
    /// another node.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> (SocketAddr, Result<Reply, Failure>) {
        let (mut node, request) = (self.owner, encode(args));
        let mut result = self.exchange(node, &request, false);
        for _ in 0..REDIRECTIONS_MAX {
            let Some((target, is_asking)) = result.as_ref().ok().and_then(redirection) else {
                break;
            };
            node = target;
            if !is_asking {
                self.owner = target;
            }
            result = self.exchange(node, &request, is_asking);
        }
        if result.as_ref().map_or(true, Reply::is_error) {
            self.nodes.rotate_left(1);
            self.owner = self.nodes[0];
        }
        (node, result)
    }

    fn exchange(&mut self, node: SocketAddr, request: &[u8], asks: bool) -> Result<Reply, Failure> {
        let known = self.connections.remove(&node).filter(is_open);
        let mut client =
            known.or_else(|| connect(node, self.timeout).ok()).ok_or(Failure::NotSent)?;
        if asks {
            client.query(&["ASKING"]).map_err(|_| Failure::NotSent)?;
        }
        let reply = client.try_send(request).and_then(|()| client.try_read());
        let reply = reply.map_err(|_| Failure::NoReply)?;
        self.connections.insert(node, client);
        Ok(reply)
    }
}

/// Opens a connection on which each reply must arrive within `timeout`.
pub fn connect(node: SocketAddr, timeout: Duration) -> io::Result<Client> {
    let client = Client::over(TcpStream::connect_timeout(&node, timeout)?);
    client.input.get_ref().set_read_timeout(Some(timeout))?;
    Ok(client)
}

/// Whether the node has not closed an idle connection. Connection pools check that, too.
fn is_open(client: &Client) -> bool {
    let flags = rustix::net::RecvFlags::PEEK | rustix::net::RecvFlags::DONTWAIT;
    let peeked = rustix::net::recv(client.input.get_ref(), &mut [0u8; 1], flags);
    peeked.is_err_and(|error| error == rustix::io::Errno::AGAIN)
}

/// The target of MOVED or ASK, and whether the reply is ASK.
fn redirection(reply: &Reply) -> Option<(SocketAddr, bool)> {
    let Reply::Error(error) = reply else { return None };
    let [kind @ ("MOVED" | "ASK"), _, target] = error.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some((target.parse().ok()?, kind == "ASK"))
}
