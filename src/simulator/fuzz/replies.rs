//! The replies that an upstream sends to a proxy node.

use base::resp::{Encoded, Reply, Scanner};
use base::rng::Rng;
use node::proxy::wire::{HeaderAck, Refusal};
use node::proxy::{Join, Merge};

use super::Seeds;

/// A request must get exactly one reply, whatever the replies to its sub-requests are.
pub fn replies(mut input: &[u8]) -> bool {
    let mut replies = Vec::new();
    while let Ok(Some(length)) = Scanner::default().scan(input) {
        let reply = input.split_off(..length).expect("the end is in the input");
        let _ = HeaderAck::parse_push(reply);
        if Refusal::parse(reply).is_none() {
            replies.push(Encoded(reply));
        }
    }
    if replies.is_empty() {
        return false;
    }

    let merges = [Merge::OneSucceeded, Merge::Sum, Merge::Concatenate, Merge::Union, Merge::Random];
    let others = [Join::Keys(vec![0, 0]), Join::Info(String::new())];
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
    ];
    texts
        .map(Vec::from)
        .into_iter()
        .chain([[Refusal::Ask(b"node").encode(), b":1\r\n".into()].concat()])
        .collect()
}
