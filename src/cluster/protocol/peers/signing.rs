//! Signatures for bus messages that act like commands: autopilot messages and export requests.
//!
//! These can make a node reveal key names, or send its keys and its `masterauth` to another node.
//! If the client port requires authentication but the bus does not, such a message is accepted only
//! if its sender could also authenticate as a client.
//!
//! The signature is an HMAC of the sender's ID and the message. The key is the SHA-256 hash of the
//! sender's `masterauth`, because the receiver only stores password hashes. A signed message has
//! the form `signed HEX-DIGITS MESSAGE`.
//!
//! Signatures do not secure the bus as a whole. Redis's packet types have none, so an unknown node
//! can still claim slots, as it can in Redis.

use base::text;
use ring::hmac;
use subtle::ConstantTimeEq;

use crate::protocol::NodeId;

const PREFIX: &[u8] = b"signed ";

/// The SHA-256 hash of a password.
pub type PasswordHash = [u8; 32];

/// The password hashes with which a node signs and verifies messages.
#[derive(Clone, Default)]
pub struct Signing {
    own: Option<PasswordHash>,
    required: Option<Vec<PasswordHash>>,
}

impl Signing {
    /// `own` signs the messages of this node. Other nodes must sign with one of `required`, unless
    /// that is `None`.
    pub fn new(own: Option<PasswordHash>, required: Option<Vec<PasswordHash>>) -> Signing {
        Signing { own, required }
    }

    /// Whether other nodes must sign.
    pub fn is_required_from_peers(&self) -> bool {
        self.required.is_some()
    }

    /// Signs the text of a message, if this node has a password for that.
    pub fn sign(&self, me: NodeId, text: Vec<u8>) -> Vec<u8> {
        match &self.own {
            Some(key) => [PREFIX, signature(key, me, &text).as_bytes(), b" ", &text].concat(),
            None => text,
        }
    }

    /// Returns the text without its signature, and whether the sender may give commands.
    pub fn check<'a>(&self, sender: NodeId, text: &'a [u8]) -> (&'a [u8], bool) {
        let split = |rest: &'a [u8]| memchr::memchr(b' ', rest).map(|at| rest.split_at(at));
        let Some((given, rest)) = text.strip_prefix(PREFIX).and_then(split) else {
            return (text, !self.is_required_from_peers());
        };
        let text = &rest[1..];
        let matches = |key| bool::from(signature(key, sender, text).as_bytes().ct_eq(given));
        (text, self.required.as_ref().is_none_or(|keys| keys.iter().any(matches)))
    }
}

/// The HMAC-SHA256 of the sender's ID and the message, in hexadecimal.
fn signature(key: &PasswordHash, sender: NodeId, text: &[u8]) -> String {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    context.update(sender.as_bytes());
    context.update(text);
    text::hex(context.sign().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_fits_one_password_one_sender_and_one_text() {
        let [sender, other] = [b'a', b'b'].map(|digit| NodeId::parse(&[digit; 40]).unwrap());
        let receiver = Signing::new(None, Some(vec![[1; 32], [2; 32]]));
        let signed = |key| Signing::new(key, None).sign(sender, b"the text".to_vec());
        let good = signed(Some([2; 32]));
        assert_eq!(receiver.check(sender, &good), (&b"the text"[..], true));
        assert!(!receiver.check(other, &good).1);
        assert!(!receiver.check(sender, &[&good, &b"!"[..]].concat()).1);
        for text in [signed(Some([3; 32])), signed(None), b"signed  the text".to_vec()] {
            assert_eq!(receiver.check(sender, &text), (&b"the text"[..], false));
            assert_eq!(Signing::default().check(sender, &text), (&b"the text"[..], true));
        }
    }
}
