//! The replies that an upstream sends to a proxy node, and the messages on a feed.

use base::resp::{Encoded, OwnedArgs, Reply, Scanner};
use base::rng::Rng;
use clients::feed_wire::{FeedPosition, FeedRecord, FeedRequest};
use proxy::wire::{HeaderAck, Refusal};
use proxy::{Join, Merge};

use super::Seeds;

/// A request must get exactly one reply, whatever the replies to its sub-requests are.
pub fn replies(mut input: &[u8]) -> bool {
    let mut replies = Vec::new();
    while let Ok(Some(length)) = Scanner::default().scan(input) {
        let reply = input.split_off(..length).expect("the end is in the input");
        let _ = HeaderAck::parse_push(reply);
        if let Some(record) = FeedRecord::parse(reply) {
            assert_eq!(FeedRecord::parse(&record.encode()), Some(record));
        }
        let words: Vec<_> = Encoded(reply).elements().filter_map(Encoded::string).collect();
        if !words.is_empty() {
            let _ = FeedRequest::parse(OwnedArgs::from_parts(words.into_iter()).args());
        }

        if Refusal::parse(reply).is_none() {
            replies.push(Encoded(reply));
        }
    }
    if replies.is_empty() {
        return false;
    }

    let merges = [
        Merge::OneSucceeded,
        Merge::Sum,
        Merge::Concatenate,
        Merge::Union,
        Merge::Random,
        Merge::Text,
    ];
    let others = [
        Join::Keys(vec![0, 0]),
        Join::Info("used_memory_human:0B\r\n# Keyspace\r\n".into()),
        Join::Everywhere(Merge::Killed, vec![String::new(); replies.len()]),
    ];
    for join in merges.map(Join::Merge).into_iter().chain(others) {
        let mut out = Reply::default();
        join.write(&replies, &mut Rng::seeded(1), &mut out);
        let bytes = out.output.tail();
        assert_eq!(Scanner::default().scan(bytes), Ok(Some(bytes.len())), "{join:?}");
    }
    true
}

pub fn seeds() -> Seeds {
    let texts = [
        "+1 2\r\n:5\r\n-ERR no\r\n",
        "*2\r\n$1\r\na\r\n:1\r\n*1\r\n%1\r\n_\r\n,1.5\r\n*-1\r\n",
        "*01\r\n:1\r\n",
        "$31\r\ndb1:keys=5,expires=3,avg_ttl=10\r\n",
        "$13\r\nused_memory:5\r\n*3\r\n$7\r\nchannel\r\n$1\r\n1\r\n$1\r\na\r\n",
    ];
    let records = [
        FeedRecord::Synced { number: 1, position: FeedPosition::default(), events: 2 },
        FeedRecord::Event { db: 0, channel: b"news", message: b"text" },
    ];
    texts
        .map(Vec::from)
        .into_iter()
        .chain([[Refusal::Ask(b"node").encode(), b":1\r\n".into()].concat()])
        .chain(records.map(|record| [record.encode(), b":1\r\n".into()].concat()))
        .collect()
}
