//! The clients of a random run. They append to lists and read them, recording each operation for
//! the consistency checker (`history`). In between they modify keys of all other types, which are
//! verified only by comparing replicas with their primaries (`healing`).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, HostId};
use base::rng::Rng;
use persistence::durability::is_uncommitted;

use super::history::{Access, Anomaly, Finding, Key, Operation, Outcome, Seen, Value};
use super::plan::pick;
use super::{Connection, GROUP, Reply, address, ask_sentinel, ms, sleep, standalone_address};

/// The hash tags of all keys. In a cluster of three shards, two lie in the first shard and one in
/// the second.
pub const TAGS: [&str; 3] = ["b", "f", "c"];
/// [`TAGS`] and two tags in the last third of the slots. The autopilot may move any of them.
pub const SPREAD_TAGS: [&str; 5] = ["b", "f", "c", "d", "a"];
/// A client of the cache reads this many of its latest keys.
const CACHED_KEYS: usize = 24;
/// How often the clients switch to new lists, which keeps the lists short.
const LIST_LIFETIME: Duration = ms(3000);
/// The most redirections that one operation follows.
const REDIRECTIONS_MAX: usize = 3;

/// Error codes that guarantee that the command had no effect.
const REFUSALS: &str = "MOVED ASK TRYAGAIN CLUSTERDOWN LOADING READONLY NOREPLICAS MISCONF BUSY \
                        MASTERDOWN EXECABORT OOM";

/// Runs one access for each key. An empty argument means a read. If the last argument is not 0, the
/// script is busy after the first access: its calls take a millisecond, and then it counts that
/// far.
const SCRIPT: &str = "\
    local replies, count = {}, tonumber(ARGV[#ARGV]) \
    for i, key in ipairs(KEYS) do \
        if ARGV[i] == '' then replies[i] = redis.call('LRANGE', key, 0, -1) \
        else replies[i] = redis.call('RPUSH', key, ARGV[i]) end \
        if i == 1 and count > 0 then \
            for _ = 1, 1000 do redis.call('PING') end \
            for _ = 1, count do end \
        end \
    end \
    return replies";

/// A script that writes and then returns a fake MOVED error, as if it had not run.
const FALSE_REFUSAL: &str =
    "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.error_reply('MOVED 0 script')";

/// Writes to other keys. `@` stands for the tag, and each `#` for a random digit.
const OTHER_WRITES: &[&str] = &[
    "SET @string# #### PX 1##",
    "SET @string# # NX GET",
    "INCRBYFLOAT @string# 0.#",
    "APPEND @string# #",
    "SETRANGE @long# #### #",
    "GETEX @string# PERSIST",
    "PEXPIRE @set# ##",
    "SADD @set# # # a# b##",
    "SPOP @set# #",
    "SUNIONSTORE @set# @set# @set#",
    "HSET @hash f# # f# #",
    "HINCRBY @hash f# 1",
    "HPEXPIRE @hash # FIELDS 2 f# f#",
    "HPEXPIRE @hash 1## FIELDS 1 f#",
    "ZADD @zset# # m# #.# m##",
    "ZPOPMIN @zset#",
    "LPUSH @queue# # #",
    "LMOVE @queue# @queue# LEFT RIGHT",
    "BLPOP @queue# 0.0#1",
    "XADD @stream * f #",
    "XADD @stream MAXLEN ~ # * f #",
    "XTRIM @stream MINID ~ 1#00000000000",
    "XGROUP CREATE @stream g# 0 MKSTREAM",
    "XREADGROUP GROUP g# c# COUNT # STREAMS @stream >",
    "PFADD @count# # ## ###",
    "RENAME @string# @string#",
    "COPY @set# @set# REPLACE",
    "UNLINK @zset# @long#",
];

/// The operations of all clients, in order of completion.
pub type History = Rc<RefCell<Vec<Operation>>>;

/// How the accesses of an operation are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestForm {
    Command,
    Transaction,
    Script {
        count: u64,
    },
    /// A command after READONLY, which a replica may answer with old data.
    ReadOnly,
    /// WATCH and a read. Then a transaction with the write.
    CompareAndSet,
}

/// A client that follows redirections. It stays with a node as long as this node serves it, as
/// client libraries do.
pub struct Client {
    rng: Rng,
    history: History,
    db: usize,
    tags: &'static [&'static str],
    /// The nodes that the client tries when it knows no better.
    seeds: Vec<HostId>,
    /// Whether the nodes are a failover group, whose primary the client finds with Sentinel.
    is_in_group: bool,
    /// Whether the client is unaware of the cluster and connects to any node in proxy mode.
    is_plain: bool,
    timeout: Duration,
    /// How many of 20 scripts are busy.
    busy_scripts: u64,
    next_value: Value,
    /// The node that has last served each tag.
    routes: BTreeMap<&'static str, SocketAddr>,
    connections: BTreeMap<SocketAddr, Connection>,
}

impl Client {
    /// Each client of a run needs its own `number`.
    pub fn new(number: u64, mut rng: Rng, seeds: Vec<HostId>, history: History) -> Client {
        let timeout = ms([100, 500, 3000][rng.below(3) as usize]);
        let busy_scripts = [0, 1, 10][rng.below(3) as usize];
        let (routes, connections) = Default::default();
        Client {
            rng,
            history,
            db: 0,
            tags: &TAGS,
            seeds,
            is_in_group: false,
            is_plain: false,
            timeout,
            busy_scripts,
            next_value: number * 100_000,
            routes,
            connections,
        }
    }

    /// Lets the client work in another database, which needs a history of its own.
    pub fn in_db(self, db: usize) -> Client {
        Client { db, ..self }
    }

    pub fn in_group(self, is_in_group: bool) -> Client {
        Client { is_in_group, ..self }
    }

    pub fn plain(self) -> Client {
        Client { is_plain: true, is_in_group: false, ..self }
    }

    pub fn with_tags(self, tags: &'static [&'static str]) -> Client {
        Client { tags, ..self }
    }

    pub fn tags(&self) -> &'static [&'static str] {
        self.tags
    }

    /// Runs random operations until simulated time `end`, with pauses of up to `pause`.
    pub async fn run(mut self, end: Duration, pause: Duration) {
        while simulated::now() < end {
            let tag = pick(&mut self.rng, self.tags);
            match self.rng.below(3) {
                0 => self.write_other_keys(tag).await,
                1 if self.is_plain => self.send_pipeline(tag).await,
                _ => {
                    let (form, accesses) = self.choose(tag);
                    self.perform(tag, form, accesses).await;
                }
            }
            sleep(Duration::from_micros(self.rng.below(pause.as_micros() as u64))).await;
        }
    }

    /// Reads from random nodes until simulated time `end`: from replicas, and from primaries that
    /// other clients have left.
    pub async fn read_anywhere(mut self, end: Duration, pause: Duration) {
        self.timeout = ms(300);
        while simulated::now() < end {
            let tag = pick(&mut self.rng, self.tags);
            let (_, accesses) = self.choose(tag);
            let form = [RequestForm::Command, RequestForm::ReadOnly][self.rng.below(2) as usize];
            // READONLY lasts as long as the connection.
            (self.routes, self.connections) = Default::default();
            self.perform(tag, form, vec![Access::Read(accesses[0].key().clone())]).await;
            sleep(Duration::from_micros(self.rng.below(pause.as_micros() as u64))).await;
        }
    }

    /// Until simulated time `end`, writes keys with a TTL once each and reads them repeatedly. A
    /// key may expire or be evicted at any time, but must never reappear afterwards.
    pub async fn use_cache(mut self, tag: &'static str, end: Duration) -> Result<(), Finding> {
        self.timeout = ms(200);
        // Each acknowledged key, and when a reply has first lacked it.
        let mut keys: VecDeque<(Key, Option<Duration>)> = VecDeque::new();
        while simulated::now() < end {
            sleep(ms(self.rng.below(100))).await;
            if keys.is_empty() || self.rng.below(4) == 0 {
                self.next_value += 1;
                let key = format!("{{{tag}}}cache{}", self.next_value);
                let life_ms = pick(&mut self.rng, &[300, 1500, 4000, 3_600_000]);
                if self.request(tag, format!("SET {key} 1 PX {life_ms}")).await.is_some() {
                    keys.push_front((key, None));
                    keys.truncate(CACHED_KEYS);
                }
                continue;
            }

            let names: Vec<&str> = keys.iter().map(|(key, _)| key.as_str()).collect();
            let request = format!("MGET {}", names.join(" "));
            let Some(values) = self.request(tag, request).await else { continue };
            for ((key, gone), value) in keys.iter_mut().zip(values.elements()) {
                if *value == Reply::Nil {
                    gone.get_or_insert_with(simulated::now);
                } else if let Some(gone) = gone {
                    let now = simulated::now();
                    let evidence = format!("{key} is gone at {gone:?}, and back at {now:?}");
                    return Err(Finding { anomaly: Anomaly::ReturnedKey, evidence });
                }
            }
        }
        Ok(())
    }

    /// Sends a request without recording it in the history. Returns `None` on any error.
    pub async fn request(&mut self, tag: &'static str, request: String) -> Option<Reply> {
        let node = self.find_node(tag, RequestForm::Command).await?;
        match self.send(node, &[request]).await.ok().and_then(|mut replies| replies.pop()) {
            Some(Reply::Error(error)) if error.starts_with("MOVED") => {
                self.routes.insert(tag, error.rsplit(' ').next()?.parse().ok()?);
            }
            Some(Reply::Error(_)) | None => self.maybe_forget_route(tag),
            reply => return reply,
        }
        None
    }

    /// After an error, randomly decides whether to retry the same node or to look for another one.
    fn maybe_forget_route(&mut self, tag: &str) {
        if self.rng.below(2) == 0 {
            self.routes.remove(tag);
            self.connections.retain(|_, _| !self.is_in_group);
        }
    }

    /// Connects to a node unless its address now belongs to another deployment, where a real client
    /// would fail to authenticate or would reject the certificate.
    async fn connect(&self, node: SocketAddr) -> io::Result<Connection> {
        Connection::open_beside(self.seeds[0], node, self.timeout).await
    }

    /// Appends to a list. Returns whether the write was acknowledged.
    pub async fn write(&mut self, tag: &'static str) -> bool {
        let accesses = vec![self.append(format!("{{{tag}}}last"))];
        self.perform(tag, RequestForm::Command, accesses).await.is_some()
    }

    pub async fn read(&mut self, key: &Key) -> Option<Vec<Value>> {
        let tag = self.tags.iter().find(|tag| key[1..].starts_with(*tag)).expect("a tag");
        match self.perform(tag, RequestForm::Command, vec![Access::Read(key.clone())]).await?.pop()
        {
            Some(Seen::List(values)) => Some(values),
            _ => unreachable!("a read returns a list"),
        }
    }

    fn append(&mut self, key: Key) -> Access {
        self.next_value += 1;
        Access::Append(key, self.next_value)
    }

    fn choose(&mut self, tag: &str) -> (RequestForm, Vec<Access>) {
        let newest = (simulated::now().as_millis() / LIST_LIFETIME.as_millis()) as u64 + 1;
        let first = newest - self.rng.below(2);
        let second = newest + 1;
        let [first, second] = [first, second].map(|number| format!("{{{tag}}}list{number}"));

        let form = match self.rng.below(100) {
            0..45 => return (RequestForm::Command, vec![self.append(first)]),
            45..70 => return (RequestForm::Command, vec![Access::Read(first)]),
            70..80 => {
                return (
                    RequestForm::CompareAndSet,
                    vec![Access::Read(first.clone()), self.append(first)],
                );
            }
            80..90 => RequestForm::Transaction,
            _ if self.rng.below(20) >= self.busy_scripts => RequestForm::Script { count: 0 },
            _ => RequestForm::Script { count: self.rng.below(1_000_000) },
        };
        match self.rng.below(3) {
            0 => (form, vec![Access::Read(first), Access::Read(second)]),
            _ => (form, vec![self.append(first), self.append(second)]),
        }
    }

    /// Sends some accesses at once, most of them to one list. Each is an operation of its own.
    pub async fn send_pipeline(&mut self, tag: &'static str) {
        let mut accesses = Vec::new();
        let mut requests = Vec::new();
        for _ in 0..2 + self.rng.below(6) {
            let tag = if self.rng.below(4) == 0 { pick(&mut self.rng, self.tags) } else { tag };
            let access = self.choose(tag).1.remove(0);
            requests.push(match &access {
                Access::Append(key, value) if self.rng.below(8) == 0 => {
                    format!("EVAL \"{FALSE_REFUSAL}\" 1 {key} {value}")
                }
                _ => command(&access),
            });
            accesses.push(access);
        }

        let node = self.route(tag);
        let started = simulated::now();
        let replies = self.send(node, &requests).await.unwrap_or_default();
        if replies.is_empty() {
            self.maybe_forget_route(tag);
        }

        for (index, access) in accesses.into_iter().enumerate() {
            let outcome = match replies.get(index) {
                Some(Reply::Error(error)) if error.starts_with("MOVED 0 script") => {
                    Outcome::Unknown
                }
                Some(error @ Reply::Error(_)) => outcome(error),
                Some(reply) => outcome(&Reply::Array(vec![reply.clone()])),
                None => Outcome::Unknown,
            };
            let node = node.ip().to_string();
            let ended = simulated::now();
            let operation = Operation { node, started, ended, accesses: vec![access], outcome };
            simulated::trace(&operation);
            self.history.borrow_mut().push(operation);
        }
    }

    async fn write_other_keys(&mut self, tag: &'static str) {
        let rng = &mut self.rng;
        // Neighbours in the table use the same keys, and some faults need two commands in a row.
        let first = rng.below(OTHER_WRITES.len() as u64) as usize;
        let request = |template: &&str| fill(template, tag, rng);
        let requests: Vec<String> = OTHER_WRITES[first..].iter().take(3).map(request).collect();
        if let Some(node) = self.find_node(tag, RequestForm::Command).await {
            let _ = self.send(node, &requests).await;
        }
    }

    /// Chooses the node for an operation. In a failover group, reads are guaranteed to be current
    /// only if the node was the primary when the connection was opened, so this checks ROLE as
    /// Sentinel client libraries do.
    async fn find_node(&mut self, tag: &'static str, form: RequestForm) -> Option<SocketAddr> {
        if !self.is_in_group || form == RequestForm::ReadOnly {
            return Some(self.route(tag));
        }
        if let Some(&node) = self.connections.keys().next() {
            return Some(node);
        }

        let seed = self.seeds[self.rng.below(self.seeds.len() as u64) as usize];
        let request = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}");
        let reply = ask_sentinel(seed, &request).await.ok()?;
        let [host, port] = reply.elements() else { return None };
        let node = format!("{host}:{port}").parse().ok()?;
        let mut connection = self.connect(node).await.ok()?;
        let role = connection.call("ROLE").await.ok()?;
        if role.elements().first()?.to_string() != "master" {
            return None;
        }
        self.connections.insert(node, connection.select(self.db).await.ok()?);
        Some(node)
    }

    fn route(&mut self, tag: &'static str) -> SocketAddr {
        let seed = self.seeds[self.rng.below(self.seeds.len() as u64) as usize];
        *self
            .routes
            .entry(tag)
            .or_insert_with(|| if self.is_plain { standalone_address(seed) } else { address(seed) })
    }

    /// Performs an operation and records it. Returns its replies if it was acknowledged.
    async fn perform(
        &mut self,
        tag: &'static str,
        form: RequestForm,
        accesses: Vec<Access>,
    ) -> Option<Vec<Seen>> {
        let mut node = self.find_node(tag, form).await?;
        let mut is_asking = false;
        let mut redirections = 0;
        let (started, reply) = loop {
            let started = simulated::now();
            let reply = self.attempt(node, is_asking, form, &accesses).await;
            let Ok(Reply::Error(error)) = &reply else { break (started, reply) };
            let words: Vec<&str> = error.split(' ').collect();
            let (["MOVED" | "ASK", _, target], true) =
                (&words[..], redirections < REDIRECTIONS_MAX)
            else {
                break (started, reply);
            };
            assert!(!self.is_plain, "the standalone port replies {error}");
            let Ok(target) = target.parse() else { break (started, reply) };
            node = target;
            is_asking = words[0] == "ASK";
            redirections += 1;
            if !is_asking {
                self.routes.insert(tag, node);
            }
        };

        let outcome = reply.as_ref().map_or(Outcome::Unknown, outcome);
        let seen = if let Outcome::Done(seen) = &outcome { Some(seen.clone()) } else { None };
        if seen.is_none() {
            self.maybe_forget_route(tag);
        }
        let node = node.ip().to_string();
        let ended = simulated::now();
        // A replica may show the list as it was at any earlier time.
        let started = if form == RequestForm::ReadOnly { Duration::ZERO } else { started };
        let operation = Operation { node, started, ended, accesses, outcome };
        match reply {
            Ok(Reply::Error(error)) => simulated::trace(format_args!("{operation}: {error}")),
            _ => simulated::trace(&operation),
        }
        self.history.borrow_mut().push(operation);
        seen
    }

    /// Returns the first error, `Nil` for an aborted transaction, or an array with one reply for
    /// each access.
    async fn attempt(
        &mut self,
        node: SocketAddr,
        is_asking: bool,
        form: RequestForm,
        accesses: &[Access],
    ) -> io::Result<Reply> {
        let mut commands: Vec<String> = accesses.iter().map(command).collect();
        let mut results = Vec::new();
        if form == RequestForm::CompareAndSet {
            let watch = format!("WATCH {}", accesses[0].key());
            let mut replies =
                self.send(node, &["UNWATCH".into(), watch, commands.remove(0)]).await?;
            if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
                return Ok(error.clone());
            }
            results.extend(replies.pop());
        }

        let mut requests = match form {
            RequestForm::Command => commands,
            RequestForm::ReadOnly if self.is_in_group => commands,
            RequestForm::ReadOnly => [vec!["READONLY".into()], commands].concat(),
            RequestForm::Script { count } => vec![script(accesses, count)],
            RequestForm::Transaction | RequestForm::CompareAndSet => {
                [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat()
            }
        };
        if is_asking {
            requests.insert(usize::from(form == RequestForm::ReadOnly), "ASKING".into());
        }

        let mut replies = self.send(node, &requests).await?;
        let last = replies.pop().expect("a reply");
        Ok(match last {
            Reply::Error(_) => replies.into_iter().find(Reply::is_error).unwrap_or(last),
            _ if matches!(form, RequestForm::Command | RequestForm::ReadOnly) => {
                Reply::Array(vec![last])
            }
            Reply::Array(rest) => Reply::Array([results, rest].concat()),
            _ => last,
        })
    }

    async fn send(&mut self, node: SocketAddr, requests: &[String]) -> io::Result<Vec<Reply>> {
        let mut connection = match self.connections.remove(&node) {
            Some(connection) => connection,
            None => self.connect(node).await?.select(self.db).await?,
        };
        let replies = connection.pipeline(requests).await?;
        self.connections.insert(node, connection);
        Ok(replies)
    }
}

/// Replaces `@` with the tag, and each `#` with a random digit.
pub fn fill(template: &str, tag: &str, rng: &mut Rng) -> String {
    let digit = |c| if c == '#' { char::from(b'0' + rng.below(4) as u8 * 3) } else { c };
    template.replace('@', &format!("{{{tag}}}")).chars().map(digit).collect()
}

fn command(access: &Access) -> String {
    match access {
        Access::Append(key, value) => format!("RPUSH {key} {value}"),
        Access::Read(key) => format!("LRANGE {key} 0 -1"),
    }
}

fn script(accesses: &[Access], count: u64) -> String {
    let keys: Vec<&str> = accesses.iter().map(|access| &access.key()[..]).collect();
    let argument = |access: &Access| match access {
        Access::Append(_, value) => value.to_string(),
        Access::Read(_) => "''".into(),
    };
    let arguments: Vec<String> = accesses.iter().map(argument).collect();
    format!("EVAL \"{SCRIPT}\" {} {} {} {count}", keys.len(), keys.join(" "), arguments.join(" "))
}

fn outcome(reply: &Reply) -> Outcome {
    let seen = |reply: &Reply| match reply {
        Reply::Integer(length) => Some(Seen::Length(*length as usize)),
        Reply::Array(values) => {
            let value = |value: &Reply| value.to_string().parse().expect("a number");
            Some(Seen::List(values.iter().map(value).collect()))
        }
        _ => None,
    };
    match reply {
        Reply::Array(replies) => {
            replies.iter().map(seen).collect::<Option<_>>().map_or(Outcome::Unknown, Outcome::Done)
        }
        Reply::Error(error) if is_uncommitted(error.as_bytes()) => Outcome::Unknown,
        Reply::Error(error) if REFUSALS.split(' ').any(|code| error.starts_with(code)) => {
            Outcome::Refused
        }
        Reply::Nil => Outcome::Refused,
        _ => Outcome::Unknown,
    }
}
