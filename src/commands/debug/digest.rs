//! DEBUG DIGEST: a checksum of the dataset. It uses Redis's algorithm, so that a dataset can be
//! compared with that of a Redis server.

use base::numbers::write_shortest;
use base::resp::{Error, Reply};
use base::text;
use engine::core::Core;
use engine::dispatch::Context;
use sha1::{Digest as _, Sha1};
use storage::value::list::Direction;
use storage::value::stream::Id;
use storage::value::{Record, Stream, ValueRef, ValueType};

/// A digest under construction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Digest([u8; 20]);

impl Digest {
    /// Adds unordered data: combines the hashes with XOR.
    fn add(&mut self, bytes: &[u8]) {
        let hash = Sha1::digest(bytes);
        for (mine, theirs) in self.0.iter_mut().zip(hash) {
            *mine ^= theirs;
        }
    }

    /// Adds ordered data: hashes the digest again after each element.
    fn mix(&mut self, bytes: &[u8]) {
        self.add(bytes);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Adds a value and its type, and marks if the key has an expiry or is blessed.
    fn mix_value(&mut self, record: &Record) {
        self.mix(&type_number(record.kind()).to_be_bytes());
        match record.value() {
            ValueRef::Int(n) => self.mix(itoa::Buffer::new().format(n).as_bytes()),
            ValueRef::String(bytes) => self.mix(bytes),
            ValueRef::Set(set) => {
                let mut digits = itoa::Buffer::new();
                for (member, expiry) in set.entries() {
                    let member = member.bytes(&mut digits);
                    self.add(member);
                    if expiry.is_some() {
                        self.add(&[b"!!sexpire!!", member].concat());
                    }
                }
            }
            ValueRef::Hash(hash) => {
                let mut name = itoa::Buffer::new();
                let mut text = itoa::Buffer::new();
                for (field, value, expiry) in hash.entries() {
                    let mut entry_digest = Digest::default();
                    entry_digest.mix(field.bytes(&mut name));
                    entry_digest.mix(value.bytes(&mut text));
                    if expiry.is_some() {
                        entry_digest.add(b"!!hexpire!!");
                    }
                    self.add(&entry_digest.0);
                }
            }
            ValueRef::Zset(zset) => {
                let mut name = itoa::Buffer::new();
                let mut score_text = Vec::new();
                for (member, score) in zset.iter() {
                    score_text.clear();
                    write_shortest(&mut score_text, score);
                    let mut entry_digest = Digest::default();
                    entry_digest.mix(member.bytes(&mut name));
                    entry_digest.mix(&score_text);
                    self.add(&entry_digest.0);
                }
            }
            ValueRef::List(list) => {
                let mut digits = itoa::Buffer::new();
                list.walk(0, Direction::Forward, |element| {
                    self.mix(element.bytes(&mut digits));
                    false
                });
            }
            ValueRef::Stream(stream) => self.mix_stream(stream),
            ValueRef::Extension(value) => {
                value.contents(&mut |field| field.visit_bytes(&mut |bytes| self.mix(bytes)));
            }
        }
        if record.has_expire() {
            self.add(b"!!expire!!");
        }
        if record.is_blessed() {
            self.add(b"!!no-evict!!");
        }
    }

    fn mix_stream(&mut self, stream: &Stream) {
        let mut name = itoa::Buffer::new();
        let mut text = itoa::Buffer::new();
        for entry in stream.log().range(Id::MIN, Id::MAX) {
            self.mix(&entry.id.joined_by(b'.'));
            for (field, value) in entry.fields() {
                self.mix(field.bytes(&mut name));
                self.mix(value.bytes(&mut text));
            }
        }
    }

    fn write(&self, reply: &mut Reply) {
        let digits = text::hex(&self.0);
        reply.simple(&digits);
    }
}

/// Returns Redis's number for a type.
fn type_number(kind: ValueType) -> u32 {
    match kind {
        ValueType::String => 0,
        ValueType::List => 1,
        ValueType::Set => 2,
        ValueType::Zset => 3,
        ValueType::Hash => 4,
        ValueType::Extension(_) => 5,
        ValueType::Stream => 6,
    }
}

pub(super) fn digest(ctx: &mut Context<'_>) -> Result<(), Error> {
    of_all(ctx.core).write(&mut ctx.client.reply);
    Ok(())
}

/// Returns the digest of all databases. It does not depend on the order of the keys.
fn of_all(core: &Core) -> Digest {
    let mut dataset_digest = Digest::default();
    let keyspace = &core.keyspace;
    for db in (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0) {
        dataset_digest.mix(&(db as u32).to_be_bytes());
        for record in keyspace.db(db).iter() {
            let mut key_digest = Digest::default();
            key_digest.mix(record.key());
            key_digest.mix_value(record);
            dataset_digest.add(&key_digest.0);
        }
    }
    dataset_digest
}

/// Returns the digest that DEBUG DIGEST-VALUE reports for a key.
pub fn value_digest(record: &Record) -> [u8; 20] {
    let mut digest = Digest::default();
    digest.mix_value(record);
    digest.0
}

/// DIGEST-VALUE [key ...]
pub(super) fn digest_value(ctx: &mut Context<'_>) -> Result<(), Error> {
    let keys = ctx.args.iter_from(2);
    ctx.client.reply.array(keys.len());
    for name in keys {
        let key = ctx.core.keyspace.key(name);
        // Expired keys are included until they are removed.
        let record = ctx.core.keyspace.peek_stored(ctx.client.db, &key);
        Digest(record.map(value_digest).unwrap_or_default()).write(&mut ctx.client.reply);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use config::Config;
    use engine::core::Now;
    use storage::keyspace::Expiry;
    use storage::value::NewValue;

    use super::*;

    fn hex(digest: Digest) -> String {
        text::hex(&digest.0)
    }

    fn set(core: &mut Core, db: usize, name: &[u8], value: &[u8], expiry: Expiry) {
        let key = core.keyspace.key(name);
        core.keyspace.set(db, &key, NewValue::from_bytes(value), expiry);
    }

    /// The expected digests come from Redis 7.2 with the same data.
    #[test]
    fn digests_equal_the_digests_of_redis() {
        let mut core = Core::new(Config::default(), Vec::new(), crate::PLUGINS, Now::at(1));
        assert_eq!(hex(of_all(&core)), "0".repeat(40));
        set(&mut core, 0, b"foo", b"bar", Expiry::None);
        set(&mut core, 0, b"n", b"123", Expiry::None);
        assert_eq!(hex(of_all(&core)), "2ccff0254b97d2824823e394089c36dc9612627d");
        set(&mut core, 0, b"foo", b"bar", Expiry::At(100_000_000));
        assert_eq!(hex(of_all(&core)), "7568d5279aa6c244d229b00c2026ef70e142ae1c");
        set(&mut core, 3, b"x", b"y", Expiry::None);
        assert_eq!(hex(of_all(&core)), "5887db6ffff0cdba57564a842d6ad534189d74af");
    }
}
