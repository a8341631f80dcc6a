//! One server in its setting, and the CPU time of a pipeline.

use std::io::{self, BufRead, Read};
use std::time::Duration;

use bench::{Result, Server, Spec};
use harness::Client;
use harness::resp::{encode, encode_line};
use harness::wait::{PATIENCE, poll};
use tempfile::NamedTempFile;

use super::plan::{CommandTable, Data, Setting};

/// The reply that ends a pipeline. Some commands have several replies, or none.
const END: &str = "the end of this pipeline";
/// A longer pipeline may have left work to other threads.
const LONG_US: f64 = 3000.0;

/// The CPU time of a pipeline.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    /// Of all threads. It is no number for writes that do not reach the measured replica.
    pub us: f64,
    pub serving_us: f64,
}

pub struct Node {
    pub spec: Spec,
    pub table: CommandTable,
    server: Server,
    client: Client,
    /// The connection that has made the data. It holds the subscriptions and the tracked keys.
    holder: Client,
    /// The connections of data whose elements are clients.
    pub crowd: Vec<Client>,
    primary: Option<(Server, Client)>,
    /// Whether the replica has refused the present load as a write.
    pub is_writing: bool,
    migration_target: Option<Server>,
    _acl_file: NamedTempFile,
}

impl Node {
    pub fn start(spec: &Spec, data: &Data, setting: Setting) -> Result<Node> {
        let acl_file = NamedTempFile::new_in(&spec.parent_dir)?;
        let mut full = spec.with(data.directives).with("--enable-debug-command yes");
        full.directives.extend(["--aclfile".into(), acl_file.path().display().to_string()]);
        let (server, primary) = match setting {
            Setting::Primary | Setting::Peak => (full.start()?, None),
            Setting::Cluster => (full.with("--cluster-enabled yes").start()?, None),
            Setting::Replica => {
                let eager = "--repl-diskless-sync-delay 0 --repl-ping-replica-period 3600";
                let full = full.with(eager).with("--repl-timeout 7200");
                let primary = full.start()?;
                let server =
                    full.with(&format!("--replicaof 127.0.0.1 {}", primary.port)).start()?;
                let mut client = primary.client()?;
                wait_for_replica(&mut client)?;
                (server, Some((primary, client)))
            }
        };
        Ok(Node {
            spec: spec.clone(),
            table: CommandTable::read(&mut server.client()?)?,
            client: server.client()?,
            holder: server.client()?,
            server,
            crowd: Vec::new(),
            primary,
            is_writing: false,
            migration_target: None,
            _acl_file: acl_file,
        })
    }

    /// The holder becomes the client of `run`, and the reverse.
    pub fn swap_clients(&mut self) {
        std::mem::swap(&mut self.client, &mut self.holder);
    }

    /// Adds a client that sends these requests, and reads nothing.
    pub fn connect(&mut self, requests: &[u8]) -> Result {
        let mut client = self.server.client()?;
        client.query_line("PING")?;
        client.try_send(requests)?;
        self.crowd.push(client);
        Ok(())
    }

    /// The value of `$D`, `$I` or `$P`, if the template has one of them.
    pub fn own_value(&mut self, template: &str) -> Result<Vec<u8>> {
        if template.contains("$D") {
            let dump = if template.contains("FUNCTION") { "FUNCTION DUMP" } else { "DUMP {t}k" };
            return Ok(self.client.query_line(dump)?.into_bytes());
        }
        if template.contains("$I") {
            return Ok(self.client.query_line("CLUSTER MYID")?.into_bytes());
        }
        if !template.contains("$P") {
            return Ok(Vec::new());
        }
        let target = self.migration_target.take().map_or_else(|| self.spec.start(), Ok)?;
        Ok(self.migration_target.insert(target).port.to_string().into())
    }

    /// Runs a pipeline. With `settles`, even a short one includes its work in the background.
    pub fn run(&mut self, requests: &[u8], settles: bool) -> Result<Cost> {
        let (all, serving) = (self.server.cpu_seconds()?, self.server.serving_seconds()?);
        if let (true, Some((_, primary))) = (self.is_writing, &mut self.primary) {
            let offset = replication_offset(primary)?;
            exchange(primary, requests)?;
            if replication_offset(primary)? == offset {
                return Ok(Cost { us: f64::NAN, serving_us: f64::NAN });
            }
            wait_for_replica(primary)?;
        } else if let Err(error) = exchange(&mut self.client, requests) {
            self.is_writing = self.primary.is_some() && error.to_string().starts_with("READONLY");
            return if self.is_writing { self.run(requests, settles) } else { Err(error) };
        }
        let serving_us = (self.server.serving_seconds()? - serving) * 1e6;
        if settles || serving_us > LONG_US {
            poll(Duration::from_secs(2), || self.server.is_idle().then_some(()));
        }
        Ok(Cost { us: (self.server.cpu_seconds()? - all) * 1e6, serving_us })
    }

    /// Removes what a load has left, and checks that the data has its size and its encoding.
    pub fn check(&mut self, data: &Data, size: u64) -> Result {
        exchange(&mut self.holder, &[])?;
        if self.client.query_line("EXISTS {t}d")?.int() == 1 {
            self.run(&encode_line("DEL {t}d"), true)?;
        }
        self.is_writing = false;
        if !data.encoding.is_empty() {
            let found = self.client.query_line("OBJECT ENCODING {t}k")?.text();
            let place = data.encoding.split(' ').position(|it| it == found);
            if place.is_none_or(|place| place > 0 && self.spec.is_ours()) {
                return Err(format!("the encoding is {found}").into());
            }
        }
        // The server notices the requests and the end of other connections later.
        let patience = if self.crowd.is_empty() { Duration::ZERO } else { PATIENCE };
        let has_size = || self.count(data).is_ok_and(|it| it == size).then_some(());
        if !data.count.is_empty() && poll(patience, has_size).is_none() {
            return Err(format!("the size is {}", self.count(data)?).into());
        }
        Ok(())
    }

    fn count(&mut self, data: &Data) -> Result<u64> {
        Ok(match data.count.strip_prefix("INFO ").and_then(|it| it.split_once(' ')) {
            Some((section, field)) => self.client.info(section, field)?.parse()?,
            None => self.client.query_line(&data.count.replace('@', "{t}"))?.int().try_into()?,
        })
    }
}

fn replication_offset(primary: &mut Client) -> Result<i64> {
    Ok(primary.query_line("ROLE")?.items()[1].int())
}

fn wait_for_replica(primary: &mut Client) -> Result {
    match primary.query_line("WAIT 1 60000")?.int() {
        0 => Err("the replica does not follow".into()),
        _ => Ok(()),
    }
}

/// Sends a pipeline, and returns its first error. Parsing the other replies would take longer than
/// the server takes to make them.
fn exchange(client: &mut Client, requests: &[u8]) -> Result {
    client.try_send(&[requests, &encode(&["PING", END])].concat())?;
    let (mut line, mut outcome, input) = (Vec::new(), Ok(()), &mut client.input);
    loop {
        line.clear();
        input.read_until(b'\n', &mut line)?;
        match line.trim_ascii_end() {
            [] => return Err("the connection has ended".into()),
            [b'-', text @ ..] if outcome.is_ok() => {
                outcome = Err(String::from_utf8_lossy(text).into());
            }
            [b'$' | b'=', digits @ ..] if digits != b"-1" => {
                let length = str::from_utf8(digits)?.parse::<usize>()? + 2;
                if length == END.len() + 2 {
                    line.resize(length, 0);
                    input.read_exact(&mut line)?;
                    if line.starts_with(END.as_bytes()) {
                        return outcome;
                    }
                } else if length <= input.buffer().len() {
                    input.consume(length);
                } else {
                    io::copy(&mut input.take(length as u64), &mut io::sink())?;
                }
            }
            _ => {}
        }
    }
}
