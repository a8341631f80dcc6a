//! Applications that discover the primary of a failover group the way well-known Sentinel client
//! libraries do. Each must find a working primary on its own, whatever it was told during earlier
//! faults.
//!
//! All of them give up a connection after a timeout. Some real libraries need a setting for that.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, HostId};

use super::history::{Anomaly, Finding};
use super::{Connection, GROUP, Reply, SENTINEL_PORT, address, sleep, spawn};

/// Only a serving primary accepts this request. It changes nothing that other checks compare.
const WRITE: &str = "DEL absent";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    /// Asks only the first Sentinel that answers HELLO, and only when its connection has closed.
    /// Without an answer, it uses the last address.
    Lettuce,
    /// Starts anew for each request. Asks the next Sentinel only after IDONTKNOW or without a
    /// reply.
    Predis,
    /// Trusts the latest event from any Sentinel, and does not ask again when its connection
    /// closes.
    Jedis,
    /// Asks until a Sentinel names an address, for each connection. Closes it after READONLY.
    GoRedis,
    /// Asks in the same way, when its connection closes or a Sentinel names another address.
    StackExchange,
}
use Library::*;

const LIBRARIES: [Library; 5] = [Lettuce, Predis, Jedis, GoRedis, StackExchange];

pub struct Applications {
    sentinels: Vec<HostId>,
    /// The timeout of connections, and the time between two requests.
    patience: Duration,
    /// The last address that a Sentinel has told to a subscriber.
    announced: Cell<Option<SocketAddr>>,
    /// The last success of each library.
    served: [Cell<Duration>; LIBRARIES.len()],
}

fn question() -> String {
    format!("SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}")
}

/// The primary in the reply to [`question`], or in a message of `+switch-master`.
fn primary_in(reply: &Reply) -> Option<SocketAddr> {
    let text = reply.to_string();
    let mut words = text.trim_matches(['[', ']']).rsplit(' ');
    let port = words.next()?.parse().ok()?;
    Some(SocketAddr::new(words.next()?.parse().ok()?, port))
}

impl Applications {
    /// Starts an application for each library. They ask the `sentinels` in this order.
    pub fn start(sentinels: Vec<HostId>, node_timeout: Duration) -> Rc<Applications> {
        let (announced, served) = Default::default();
        let all =
            Rc::new(Applications { sentinels, patience: node_timeout / 3, announced, served });
        for &node in &all.sentinels {
            let all = Rc::clone(&all);
            spawn(async move {
                loop {
                    _ = all.listen(node).await;
                    sleep(all.patience).await;
                }
            });
        }

        for library in LIBRARIES {
            spawn(Rc::clone(&all).run(library));
        }
        all
    }

    /// Each application must have had a success within the last `time`.
    pub fn check(&self, time: Duration) -> Result<(), Finding> {
        let is_lost =
            |library: &Library| self.served[*library as usize].get() + time < simulated::now();
        let lost = Vec::from_iter(LIBRARIES.into_iter().filter(is_lost));
        if lost.is_empty() {
            return Ok(());
        }
        let evidence = format!("at {:?}, {lost:?} have not found the primary", simulated::now());
        Err(Finding { anomaly: Anomaly::NoService, evidence })
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Connection> {
        Connection::open_beside(self.sentinels[0], to, self.patience).await
    }

    async fn connect_to_sentinel(&self, node: HostId) -> io::Result<Connection> {
        self.connect(SocketAddr::new(address(node).ip(), SENTINEL_PORT)).await
    }

    /// Asks a Sentinel once, and then follows its events until the connection breaks.
    async fn listen(&self, node: HostId) -> io::Result<()> {
        let mut connection = self.connect_to_sentinel(node).await?;
        let requests = [question(), "SUBSCRIBE +switch-master".into()];
        let mut news = connection.pipeline(&requests).await?.remove(0);
        loop {
            self.announced.update(|old| primary_in(&news).or(old));
            news = match connection.receive().await {
                Err(error) if error.kind() == ErrorKind::TimedOut => {
                    connection.call("PING").await?
                }
                received => received?,
            };
        }
    }

    async fn find(&self, library: Library, last: Option<SocketAddr>) -> Option<SocketAddr> {
        if library == Jedis {
            return self.announced.get();
        }
        for &node in &self.sentinels {
            let Ok(mut connection) = self.connect_to_sentinel(node).await else { continue };
            if library == Lettuce && connection.call("HELLO 2").await.is_err() {
                continue;
            }
            let reply = connection.call(&question()).await.ok();
            let named = reply.as_ref().and_then(primary_in);
            match library {
                Lettuce => return named.or(last),
                Predis
                    if reply.is_some_and(|reply| !reply.to_string().starts_with("-IDONTKNOW")) =>
                {
                    return named;
                }
                _ if named.is_some() => return named,
                _ => {}
            }
        }
        if library == Lettuce { last } else { None }
    }

    async fn run(self: Rc<Self>, library: Library) {
        let mut primary = None;
        loop {
            primary = self.find(library, primary).await;
            if let Some(primary) = primary {
                _ = self.work(library, primary).await;
            }
            sleep(self.patience).await;
        }
    }

    /// Uses one connection for as long as the library keeps it.
    async fn work(&self, library: Library, primary: SocketAddr) -> io::Result<()> {
        let mut connection = self.connect(primary).await?;
        loop {
            let reply = connection.call(WRITE).await?;
            if !reply.is_error() {
                self.served[library as usize].set(simulated::now());
            }
            let stays = match library {
                Lettuce => true,
                Predis => false,
                GoRedis => !reply.to_string().starts_with("-READONLY"),
                Jedis | StackExchange => self.announced.get() == Some(primary),
            };
            if !stays {
                return Ok(());
            }
            sleep(self.patience).await;
        }
    }
}
