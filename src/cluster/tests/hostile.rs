//! Packets with values that no correct node sends.

use proptest::prelude::*;

use super::{IP, START_MS, after, alone, cron, founded, index, receive};
use crate::base::format;
use crate::base::limits::SLOTS;
use crate::base::rng::Rng;
use crate::cluster::entries::EntrySource;
use crate::cluster::wire::message::Message;
use crate::cluster::wire::{Body, Extension, Gossip, Header, Heartbeat, encode};
use crate::cluster::{Address, Cluster, Epoch, NodeFlags, NodeId, ShardId, SlotSet};
use crate::keyspace::Slot;
use crate::shard::Acks;

/// The greatest counter that a node accepts at the start of a test.
const GREATEST: u64 = i64::MAX as u64 + START_MS;

fn ping<'a>() -> Body<'a> {
    Body::Heartbeat { kind: Heartbeat::Ping, gossip: Vec::new(), extensions: Vec::new() }
}

/// The JSON of messages. `@` stands for a node, `%` for a shard, and `#` for a counter that has a
/// bound. [`PARTS`] has the words in capitals.
const MESSAGES: &[&str] = &[
    r#"{"status":{"shard":"%","status":{STATUS,"role":PRIMARY},"wants_reply":true}}"#,
    r#"{"status":{"shard":"%","status":{STATUS,"role":"candidate"},"wants_reply":true}}"#,
    r#"{"status":{"shard":"%","wants_reply":false,"awaited":9,"status":{STATUS,"role":"replica",
        "grant":{"term":TERM,"primary_until_ms":#,"ms":100}}}}"#,
    r#"{"stranger":{"term":TERM}}"#,
    r#"{"leader":{"shard":"%","term":TERM,"config_epoch":#}}"#,
    r#"{"replaced":{"shard":"%","epoch":#}}"#,
    r#"{"map":{"map":MAP,"ended":{"%":"forgotten"},"wants_reply":true}}"#,
    r#"{"questions":{"shard":"%","has_keys":true,"questions":{"gossip":MAP,"nonce":7,
        "body":[{"slots":[[0,4]],"value":"search"},{"slots":[[5,9]],"value":{"release":TAKE}}]}}}"#,
    r#"{"answers":{"shard":"%","ended":{},"records":[],"is_loading":false,
        "answers":{"gossip":MAP,"nonce":7,
        "body":[{"slots":[[5,9]],"value":{"found":{"stamp":TAKE,"wants_slot":true}}}]}}}"#,
    r#"{"ballot":{"candidacy":{"shard":"%","known":{"fingerprints":[7]},"asks_survivors":false,
        "ballot":{"term":TERM,"lists":LISTS,"demand":{"quorum":QUORUM,"is_forced":false}}}}}"#,
    r#"{"refusal":{"shard":"%","lists":LISTS}}"#,
    r#"{"records":{"records":[{"shard":"%","lists":LISTS,"candidates":[TERM]}]}}"#,
    r#"{"ask_records":{"known":{"fingerprints":[7,8]},"is_answer":false}}"#,
    r#"{"save_vote":{"term":TERM,"record":{"shard":"%","lists":LISTS,"candidates":[TERM]}}}"#,
    r#"{"vote_saved":{"term":TERM}}"#,
    r#"{"roll_back":{"fence":{"batch":7,"epoch":#},"slot":5,"keys":{"db":0,"names":[[0]]}}}"#,
];

/// The JSON of entries of the log, written like [`MESSAGES`].
const ENTRIES: &[&str] = &[
    r#"{"shard":"%","entry":{"mark":{"term":TERM,"offset":#}}}"#,
    r#"{"shard":"%","entry":{"slots":{"terms":{"%":#},"records":[{"slots":[[0,99]],
        "value":{"version":TAKE,
        "keys":{"stamped":{"stamp":TAKE,"migrating_to":"@"}}}}]}}}"#,
    r#"{"shard":"%","entry":{"imports":{"imports":[{"id":"@","source":"@","slots":[[5,9]]}]}}}"#,
];

/// A part may contain the parts after it.
const PARTS: &[(&str, &str)] = &[
    ("MAP", r#"{"terms":{"%":#},"versions":[{"slots":[[0,16383]],"value":TAKE}]}"#),
    ("TAKE", r#"{"forces":#,"epoch":#,"count":#,"owner":"%","kind":"take","merged":#}"#),
    (
        "STATUS",
        r#""term":TERM,"promised":TERM,"position":{"term":TERM,"offset":#},"is_complete":true,
        "members":MEMBERS"#,
    ),
    ("PRIMARY", r#"{"primary":{"commit":5,"lease_ms":1500,"lease_until_ms":#}}"#),
    ("LISTS", r#"{"members":MEMBERS,"proposals":[{"term":TERM,"quorum":QUORUM}]}"#),
    (
        "MEMBERS",
        r#"{"version":{"term":TERM,"number":#},"current":QUORUM,"former":[],"is_voted":true}"#,
    ),
    ("QUORUM", r#"{"members":["@","@"],"wanted_acks":1}"#),
    ("TERM", r#"{"epoch":#,"primary":"@"}"#),
];

/// Adds the format number to JSON, and replaces the words in capitals.
fn expanded(json: &str) -> String {
    PARTS.iter().fold(format!("1 {json}"), |text, (name, part)| text.replace(name, part))
}

/// Gives a node a message in which `@` is the sender, `%` is the node's own shard, and `#` is 1.
fn tell(node: &mut Cluster, header: &Header, text: &str, time_ms: u64) {
    let text = text.replace('@', header.sender.as_str()).replace('%', node.me().shard.as_str());
    receive(node, header, &Body::Shard(text.replace('#', "1").as_bytes()), after(time_ms));
}

/// Whether a node refuses a message as malformed.
fn is_refused(text: &str) -> bool {
    let [mut node, other] = founded(2);
    tell(&mut node, &other.header(), text, 0);
    node.peers.stats.malformed > 0
}

#[test]
fn a_message_is_read_as_it_was_written() {
    for json in MESSAGES {
        let text = expanded(json).replace(['@', '%'], &"a".repeat(40)).replace('#', "1");
        let message: Message = format::decode(text.as_bytes()).expect(json);
        assert_eq!(format::decode(&format::encode(&message)), Ok(message));
    }
}

#[test]
fn a_message_of_a_newer_release_counts_if_it_only_has_more_fields() {
    assert!(!is_refused(&expanded(r#"{"stranger":{"later":[1],"term":TERM}}"#)));
    assert!(is_refused(&expanded(r#"{"later":{"term":TERM}}"#)));
    assert!(is_refused(&expanded(r#"{"stranger":{"term":TERM}}"#).replacen('1', "2", 1)));
}

#[test]
fn impossible_values_are_refused() {
    let (status, questions) = (expanded(MESSAGES[0]), expanded(MESSAGES[7]));
    let crowd: Vec<String> = (0..1001).map(|number| format!("\"{number:040}\"")).collect();
    assert!(is_refused(&status.replace(r#""@","@""#, &crowd.join(","))));
    assert!(is_refused(&status.replace("1500", "1000000000000")), "a lease of years");
    assert!(is_refused(&questions.replace('%', "short")));
    for slots in ["[5,16384]", "[9,5]", "[5,9],[9,10]", "[4,9]"] {
        assert!(is_refused(&questions.replace("[5,9]", slots)), "{slots}");
    }
}

#[test]
fn no_counter_passes_its_bound() {
    for (number, malformed) in [(GREATEST, 0), (GREATEST + 1, 1), (u64::MAX, 1)] {
        for text in MESSAGES.iter().map(|json| expanded(json)) {
            for (at, _) in text.match_indices('#') {
                let text = format!("{}{number}{}", &text[..at], &text[at + 1..]);
                assert_eq!(is_refused(&text), malformed == 1, "{text}");
            }
        }
        for field in 0..4 {
            let [mut node, other] = founded(2);
            let mut header = other.header();
            let Header { current_epoch, config_epoch, offset, extra, .. } = &mut header;
            let term = &mut extra.as_mut().unwrap().term_epoch;
            *[&mut current_epoch.0, &mut config_epoch.0, term, offset][field] = number;
            receive(&mut node, &header, &ping(), after(0));
            assert_eq!(node.peers.stats.malformed, malformed, "field {field} with {number}");
            // The next election has a greater epoch than any that the node has accepted.
            assert_eq!(node.leaders.current_epoch() == Epoch(number), malformed == 0 && field < 3);
        }
    }
}

#[test]
fn counters_go_on_from_their_bound() {
    let [mut node, mut other, hostile] = founded(3);
    let header = Header { current_epoch: Epoch(GREATEST), ..hostile.header() };
    for victim in [&mut node, &mut other] {
        receive(victim, &header, &ping(), after(0));
    }
    node.leaders.take_new_epoch(&mut node.peers.nodes, &mut node.out);
    receive(&mut other, &node.header(), &ping(), after(1));
    assert_eq!(other.leaders.current_epoch(), Epoch(GREATEST + 1));
}

#[test]
fn nobody_gets_a_part_of_a_group() {
    let [mut node, other] = founded(1);
    node.settings.group = Some("group".into());
    let mut node = restart(&node).unwrap();
    let (slots, epoch) = (SlotSet::from_iter([Slot(0)]), Epoch(9));
    let (flags, replica_of) = (NodeFlags::PRIMARY, None);
    let claim =
        Header { slots: slots.clone(), config_epoch: epoch, flags, replica_of, ..other.header() };
    receive(&mut node, &claim, &ping(), after(0));
    let update = Body::Update { node: other.me().id, config_epoch: epoch, slots };
    receive(&mut node, &other.header(), &update, after(0));
    tell(&mut node, &other.header(), &expanded(MESSAGES[6]).replace("16383", "9"), 0);
    assert_eq!((node.peers.stats.malformed, node.slots().count_of(node.myself())), (3, SLOTS));
}

fn restart(node: &Cluster) -> Result<Cluster, String> {
    let (text, settings) = (node.to_nodes_conf(), node.settings.clone());
    let loaded = Cluster::from_nodes_conf(text.as_bytes(), settings, Rng::seeded(1), START_MS);
    let loaded = loaded.map_err(|error| format!("{error}\n{text}"))?;
    if loaded.is_group_from_cluster_file() { Err(text) } else { Ok(loaded) }
}

#[test]
fn a_group_refuses_only_a_file_that_a_cluster_has_written() {
    let [mut node, other] = founded(2);
    let from_cluster = node.to_nodes_conf();
    node.settings.group = Some("group".into());
    assert_eq!(index(&restart(&node).unwrap(), &other), index(&node, &other));
    let loaded =
        Cluster::from_nodes_conf(from_cluster.as_bytes(), node.settings, Rng::seeded(1), 0);
    assert!(loaded.unwrap().is_group_from_cluster_file());
}

/// Makes packets whose fields are often valid, and often at the edge of what is valid.
struct Forger {
    rng: Rng,
    ids: Vec<NodeId>,
    shards: Vec<ShardId>,
}

impl Forger {
    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.rng.below(values.len() as u64) as usize].clone()
    }

    fn id(&mut self) -> NodeId {
        self.pick(&self.ids.clone())
    }

    fn shard(&mut self) -> ShardId {
        self.pick(&self.shards.clone())
    }

    fn number(&mut self) -> u64 {
        self.pick(&[0, 1, 2, 3, 9, 1 << 40, GREATEST])
    }

    fn port(&mut self) -> u16 {
        self.pick(&[0, 1, 7000, u16::MAX])
    }

    fn text(&mut self) -> Box<str> {
        let signs: Vec<char> = ",=:@\"'\\ \t\n[]-%#.é\u{a0}\u{2028}\u{7f}".chars().collect();
        let sign = self.pick(&signs);
        let texts = ["".into(), IP.into(), "::1".into(), "a".repeat(45), format!("a{sign}b")];
        self.pick(&[&texts[..], &[sign.into(), format!("{sign}{sign}")]].concat()).into()
    }

    fn address(&mut self) -> Address {
        let ip = if self.pick(&[true, false]) { self.text() } else { IP.into() };
        Address { ip, port: self.port(), tls_port: self.port(), bus_port: self.port() }
    }

    fn flags(&mut self) -> NodeFlags {
        NodeFlags::from_bits_truncate(self.rng.next_u64() as u16)
    }

    fn slots(&mut self) -> SlotSet {
        let (end, step) = self.pick(&[(0, 1), (0, 1), (1, 1), (99, 2), (SLOTS as u16, 1)]);
        (0..end).step_by(step).map(Slot).collect()
    }

    fn header(&mut self, usual: Header) -> Header {
        let mut header = Header { sender: self.id(), address: self.address(), ..usual };
        (header.current_epoch, header.config_epoch) = (Epoch(self.number()), Epoch(self.number()));
        (header.slots, header.flags) = (self.slots(), self.flags());
        let primary = self.id();
        header.replica_of = self.pick(&[true, false]).then_some(primary);
        if header.extra.is_some() && self.pick(&[false, false, false, true]) {
            header.extra = None;
        }
        header.extra.iter_mut().for_each(|extra| extra.term_epoch = self.number());
        header
    }

    fn heartbeat(&mut self) -> Body<'static> {
        let (node, address, flags) = (self.id(), self.address(), self.flags());
        let gossip =
            vec![Gossip { node, ping_sent_s: 1, pong_received_s: u32::MAX, address, flags }];
        let mut extensions = vec![
            Extension::Hostname(self.text()),
            Extension::HumanName(self.text()),
            Extension::Zone(self.text()),
            Extension::ClientIpv4(self.text()),
            Extension::ClientIpv6(self.text()),
            Extension::ClientPort(self.port()),
            Extension::Shard(self.shard()),
            Extension::Forgotten { node: self.id(), ttl_s: u64::MAX },
        ];
        extensions.retain(|_| self.pick(&[true, false, false]));
        let kind = self.pick(&[Heartbeat::Ping, Heartbeat::Pong, Heartbeat::Meet]);
        Body::Heartbeat { kind, gossip, extensions }
    }

    /// One of [`MESSAGES`] or [`ENTRIES`], with random values.
    fn filled(&mut self, choice: &[&str]) -> String {
        let text = expanded(self.pick(choice));
        let fill = |sign| match sign {
            '#' => self.number().to_string(),
            '@' => self.id().to_string(),
            '%' => self.shard().to_string(),
            _ => sign.to_string(),
        };
        text.chars().map(fill).collect()
    }

    /// Sends one packet, on a new link or as the answer on a link that the node has opened.
    fn attack(&mut self, node: &mut Cluster, time_ms: u64) {
        let (header, text) = (self.header(node.header()), self.filled(MESSAGES));
        let body = match self.rng.below(8) {
            0..4 => self.heartbeat(),
            4 => Body::Update {
                node: self.id(),
                config_epoch: Epoch(self.number()),
                slots: self.slots(),
            },
            5 => Body::Fail(self.id()),
            _ => Body::Shard(text.as_bytes()),
        };
        let accepted = node.peers.link_accepted(IP, IP, START_MS + time_ms);
        let links: Vec<_> =
            node.peers.links().iter().filter(|(_, it)| !it.inbound).map(|it| it.0).collect();
        let link = self.pick(&[&links[..], &[accepted; 6]].concat());
        node.receive(link, &encode(&header, &body), after(time_ms));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_node_starts_from_each_file_that_it_writes(
        seed: u64,
        is_group: bool,
        victim in 0..3usize,
        replicas_to_ack in 0..2usize,
    ) {
        let mut nodes = Vec::from(founded::<3>(if is_group { 1 } else { 2 }));
        nodes.push(alone(3));
        let (ids, shards) = nodes.iter().map(|node| (node.me().id, node.me().shard)).unzip();
        let mut forger = Forger { rng: Rng::seeded(seed), ids, shards };
        let mut node = nodes.swap_remove(victim);
        node.settings.group = is_group.then(|| "group".into());
        node.settings.replicas_to_ack = Acks::fixed(replicas_to_ack);
        node.apply_settings();
        for time_ms in (0..40).map(|step| step * 150) {
            forger.attack(&mut node, time_ms);
            cron(&mut node, after(time_ms));
            node.take_actions();
            node.note_saved(true, START_MS + time_ms);
            node.note_synced();
            let restarted = restart(&node).map_err(TestCaseError::fail)?;
            if forger.rng.below(16) == 0 {
                node = restarted;
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_message_or_entry_causes_a_panic(seed: u64) {
        let [mut node, other] = founded(2);
        let header = other.header(); let link = node.peers.link_accepted(IP, IP, START_MS);
        node.settings.replicas_to_ack = Acks::MAJORITY;
        let (ids, shards) = (vec![node.me().id, header.sender], vec![node.me().shard]);
        let mut forger = Forger { rng: Rng::seeded(seed), ids, shards };
        for time_ms in (0..8).map(|step| step * 400) {
            let text = forger.filled(MESSAGES);
            node.receive(link, &encode(&header, &Body::Shard(text.as_bytes())), after(time_ms));
            let entry = format!("shard-entry {}", forger.filled(ENTRIES));
            node.apply_entry(entry.as_bytes(), EntrySource::Primary, START_MS + time_ms);
            cron(&mut node, after(time_ms));
            node.note_synced();
        }
    }
}
