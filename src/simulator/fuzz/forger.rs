//! Generates bus packets whose fields are often valid and often borderline. Each byte of the input
//! makes one choice, and 0 always chooses what a correct node would send.

use base::limits::SLOTS;
use base::slots::Slot;
use cluster::samples::{GREATEST, IP, expanded};
use cluster::wire::{Extension, Gossip, Heartbeat, MessageFlags, PacketBody, PacketHeader};
use cluster::{
    BootstrapNode, Epoch, NodeAddress, NodeFlags, NodeId, ShardId, SlotSet, StallReason,
};

/// Templates of autopilot messages, in the notation of `protocol/samples.rs`. `$` is a nonce.
pub const AUTOPILOT: &[&str] = &[
    r#"{"report":{"nonce":$,"switches":{"pause":0,"balance":#},"report":{"is_leaving":false,
        "is_ready":true,"is_busy":false,"has_data":true,"position":[#,#],"auto_balance":true,
        "open_slots":[],"is_abandoned":true,"facts":{"is_linked":true,"is_migrating":false,
        "maxmemory_bytes":#,"setup":{"text":"text"},"measured":{"biggest_key":["text",#],
        "slots":[{"slot":5,"bytes":#,"load":#},{"slot":9000,"bytes":#,"load":#}],
        "footprint":{"lasting_bytes":#,"evictable_bytes":#,"other_bytes":#},
        "arrivals":[["@",[[5,9]]]]},"figures":{"http_port":80,"used_bytes":#,"maxmemory_bytes":#,
        "keys":#,"commands_per_second":#,"offset":#,
        "top_keys":{"hottest":[{"name":"text","figure":#}],"biggest":[]}}}}}}"#,
    r#"{"ask":{"question":{"nonce":7,"measured_within_ms":#,"is_urgent":true},
        "switches":{"pause":0,"balance":#},"news":{"working_nodes":#,
        "status":{"activity":"working","reason":"text","lost_slots":#,
        "warnings":["text","text","text","text","The keys of "],"details":[
        {"topic":"lost_slots","warning":{"lost_slots":{"count":#,"has_unowned":true,
        "primaries":["text"]}}},{"topic":"other","warning":{"different_setting":{"name":"text",
        "values":[{"value":"text","node":"text","others":#}]}}},
        {"topic":"other","warning":{"no_room":{"needed_bytes":#,"room_bytes":#}}},
        {"topic":"text","warning":{"text":{}}}]}}}}"#,
    r#"{"order":{"nonce":7,"order":{"detach":{}}}}"#,
    r#"{"events":{"events":[{"text":"text"}]}}"#,
    r#"{"wake":{"switches":{"pause":#,"balance":#}}}"#,
    r#"{"symptoms":{"symptoms":["aof_fails","no_lease","forced_election"],
        "described":[{"kind":"memory_low","words":"text"},
        {"issue":{"service":"near_maxmemory"},"kind":"memory_low","words":"text"},
        {"issue":"text","kind":"text","words":"text"}]}}"#,
    r#"{"release":{}}"#,
];

/// The greetings on probes.
pub const GREETINGS: &[&str] = &[
    r#"{"group":"","stage":{"new":{"candidate":{"zone":"text","has_data":false,"acceptor":{}}}}}"#,
    r#"{"group":"","stage":{"new":{"candidate":{"zone":"","has_data":false,"named":#,"shard":"%",
        "acceptor":{"promised":TERM,"accepted":[TERM,{"id":7,"founders":[
        {"id":"@","shard":"%","address":{"ip":"::1","port":1,"tls_port":0,"bus_port":2},
        "slots":{"start":0,"end":16384}},{"id":"@","shard":"%","replica_of":0,
        "address":{"ip":"::1","port":3,"tls_port":0,"bus_port":4}}]}]}}}}}"#,
    r#"{"group":"","stage":{"member":{"assigned":[[0,16383]]}}}"#,
    r#"{"group":"","stage":{"alone":{}}}"#,
];

/// Wherever a template contains the first string of a list, it may be replaced by any of the
/// others.
const VARIANTS: &[&[&str]] = &[
    &["true", "false"],
    &["false", "true"],
    &["[[5,9]]", "[[0,16383]]", "[[9000,9000]]", "[]"],
    &["[[0,16383]]", "[[5,9]]", "[[0,8191]]", "[[8192,16383]]"],
    &[r#""slot":5"#, r#""slot":9000"#, r#""slot":16384"#],
    &[r#""nonce":7"#, r#""nonce":$"#],
    &[r#""commit":5"#, r#""commit":#"#],
    &[r#""wanted_acks":1"#, r#""wanted_acks":#"#],
    &[r#""members":["#, r#""members":["@","#],
    &[r#""former":[]"#, r#""former":[QUORUM]"#],
    &[r#""group":"""#, r#""group":"group""#],
    &[r#":"text""#, r#":"""#, r#":"a=1,b\n'é""#],
    &[r#""take""#, r#""claim""#, r#"{"give":{"keeper":"%"}}"#, r#"{"give":{}}"#],
    &[r#""forgotten""#, r#""left""#, r#""dissolved""#],
    &[r#""search""#, r#""demand""#],
    &[r#""has_keys""#, r#""relay_to":"%","has_keys""#],
    &[r#""is_loading""#, r#""relay_to":"%","is_loading""#],
    // The replaced value becomes an unknown field.
    &[r#"{"found""#, r#""delete","_":{"_""#, r#""split","_":{"_""#, r#""refused","_":{"_""#],
    &[r#"{"stamped""#, r#""discarded","_":{"_""#, r#"{"importing":{"from":"%"}},"_":{"_""#],
    &[r#""alone""#, r#""loading""#, r#""has_left""#, r#""other_name""#],
    &[
        r#""open_slots":[]"#,
        r#""open_slots":[{"slot":5,"peer":"@","is_importing":true,"has_keys":true}]"#,
    ],
    &[
        r#""detach":{}"#,
        r#""replicate":{"primary":"@"}"#,
        r#""failover":{"is_forced":false}"#,
        r#""forget":{}"#,
        r#""forget_replica":{"replica":"@"}"#,
        r#""migrate":{"target":"@","slots":[5,9000]}"#,
        r#""claim":{"slots":[5,9000]}"#,
        r#""import":{"slot":5,"source":"@"}"#,
        r#""send_keys":{"slot":5,"target":"@"}"#,
        r#""take":{"slot":5}"#,
        r#""close":{"slot":5}"#,
    ],
];

pub struct Forger<'a> {
    pub choices: &'a [u8],
    /// The nodes that packets name.
    pub nodes: &'a [BootstrapNode],
    /// The nonce of the victim's last question.
    pub nonce: u64,
}

impl Forger<'_> {
    fn byte(&mut self) -> u8 {
        self.choices.split_off_first().copied().unwrap_or(0)
    }

    pub fn below(&mut self, end: usize) -> usize {
        usize::from(self.byte()) % end
    }

    pub fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    fn id(&mut self) -> NodeId {
        self.pick(self.nodes).id
    }

    fn shard(&mut self) -> ShardId {
        self.pick(self.nodes).shard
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

    fn address(&mut self) -> NodeAddress {
        let ip = if self.pick(&[true, false]) { self.text() } else { IP.into() };
        NodeAddress { ip, port: self.port(), tls_port: self.port(), bus_port: self.port() }
    }

    fn flags(&mut self) -> NodeFlags {
        NodeFlags::from_bits_truncate(u16::from_le_bytes([self.byte(), self.byte()]))
    }

    fn slots(&mut self) -> SlotSet {
        let (end, step) = self.pick(&[(0, 1), (0, 1), (1, 1), (99, 2), (SLOTS as u16, 1)]);
        (0..end).step_by(step).map(Slot).collect()
    }

    /// Changes any number of fields.
    pub fn header(&mut self, mut header: PacketHeader) -> PacketHeader {
        loop {
            match (self.below(18), &mut header.extra) {
                (1, _) => header.address = self.address(),
                (2, _) => header.current_epoch = Epoch(self.number()),
                (3, _) => header.config_epoch = Epoch(self.number()),
                (4, _) => header.offset = self.number(),
                (5, _) => header.slots = self.slots(),
                (6, _) => header.flags = self.flags(),
                (7, _) => (header.flags, header.replica_of) = (NodeFlags::PRIMARY, None),
                (8, _) => (header.flags, header.replica_of) = (NodeFlags::REPLICA, Some(self.id())),
                (9, _) => header.message_flags = MessageFlags::from_bits_truncate(self.byte()),
                (10, extra) => *extra = None,
                (11, Some(extra)) => extra.term_epoch = self.number(),
                (12, Some(extra)) => extra.has_members = true,
                (13, Some(extra)) => extra.stall = Some(self.pick(&StallReason::ALL)),
                (14, Some(extra)) => extra.cluster = self.number().try_into().ok(),
                (15, Some(extra)) => extra.run = self.port(),
                _ => return header,
            }
        }
    }

    pub fn heartbeat(&mut self) -> PacketBody<'static> {
        let node = self.id();
        let address = self.address();
        let flags = self.flags();
        let gossip =
            vec![Gossip { node, ping_sent_s: 1, pong_received_s: u32::MAX, address, flags }];
        let mut extensions = vec![
            Extension::Hostname(self.text()),
            Extension::HumanName(self.text()),
            Extension::Zone(self.text()),
            Extension::ClientIpv4(self.text()),
            Extension::ClientIpv6(self.text()),
            Extension::ClientPort(self.port()),
            Extension::MapDigest(self.number()),
            Extension::SharedDigest(self.number()),
            Extension::Shard(self.shard()),
            Extension::Forgotten { node: self.id(), ttl_s: u64::MAX },
        ];
        extensions.retain(|_| self.pick(&[false, false, true]));
        let kind = self.pick(&[Heartbeat::Ping, Heartbeat::Pong, Heartbeat::Meet]);
        PacketBody::Heartbeat { kind, gossip, extensions }
    }

    /// A Redis packet other than a heartbeat.
    pub fn other_body(&mut self) -> PacketBody<'static> {
        let node = self.id();
        let config_epoch = Epoch(self.number());
        let slots = self.slots();
        let update = PacketBody::Update { node, config_epoch, slots };
        self.pick(&[
            update,
            PacketBody::Fail(node),
            PacketBody::AuthRequest,
            PacketBody::AuthAck,
            PacketBody::MfStart,
        ])
    }

    /// Picks one of the `messages` templates and fills in its placeholders.
    pub fn message(&mut self, messages: &[&str]) -> Vec<u8> {
        let template = expanded(self.pick(messages));
        let mut text = String::new();
        self.fill(&template, &mut text);
        text.into()
    }

    fn fill(&mut self, mut template: &str, text: &mut String) {
        while let Some(sign) = template.chars().next() {
            let fits = |variants: &&&[&str]| template.starts_with(variants[0]);
            if matches!(sign, '"' | '[' | '{' | ':' | 't' | 'f')
                && let Some(variants) = VARIANTS.iter().find(fits)
                && let choice @ 1.. = self.below(variants.len())
            {
                self.fill(&expanded(variants[choice])["1 ".len()..], text);
                template = &template[variants[0].len()..];
                continue;
            }
            match sign {
                '#' => *text += &self.number().to_string(),
                '@' => *text += self.id().as_str(),
                '%' => *text += self.shard().as_str(),
                '$' => *text += &self.nonce.to_string(),
                _ => text.push(sign),
            }
            template = &template[sign.len_utf8()..];
        }
    }
}
