//! Writes the parts of FT.INFO that repeat the definition. Libraries read them by position.

use base::resp::{Protocol, Reply};

use super::{Definition, Field, IndexFlags, KeyType, Kind, Language, StopWords};
use crate::vectors::InfoValue;

impl Definition {
    /// Writes `index_options`, `index_definition`, `attributes` and, if the index has its own,
    /// `stopwords_list`: each name and then its value. Returns the number of these pairs.
    pub fn write_info(&self, reply: &mut Reply) -> usize {
        reply.simple("index_options");
        let options = self.flags - IndexFlags::SKIPINITIALSCAN - IndexFlags::INDEXALL;
        reply.array(options.iter().count());
        options.iter_names().for_each(|(name, _)| reply.simple(name));
        reply.simple("index_definition");
        self.write_rules(reply);
        reply.simple("attributes");
        reply.array(self.fields.len());
        self.fields.iter().for_each(|field| field.write_info(reply));
        let StopWords::Own(words) = &self.stop_words else { return 3 };
        reply.simple("stopwords_list");
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word));
        4
    }

    fn write_rules(&self, reply: &mut Reply) {
        let language = (self.language != Language::default()).then(|| self.language.name());
        let optional = [
            ("filter", self.filter.as_deref()),
            ("default_language", language.map(str::as_bytes)),
            ("language_field", self.language_field.as_deref()),
            ("score_field", self.score_field.as_deref()),
            ("payload_field", self.payload_field.as_deref()),
        ];
        let given = optional.iter().filter_map(|&(name, value)| Some((name, value?)));
        reply.map(4 + given.clone().count());
        write_pair(
            reply,
            "key_type",
            if self.key_type == KeyType::Hash { b"HASH" } else { b"JSON" },
        );
        reply.simple("prefixes");
        reply.array(self.prefixes.len());
        self.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
        given.for_each(|(name, value)| write_pair(reply, name, value));
        reply.simple("default_score");
        reply.double(self.score);
        reply.simple("indexes_all");
        reply.simple(if self.flags.contains(IndexFlags::INDEXALL) { "true" } else { "false" });
    }
}

impl Field {
    /// In RESP2 the flags follow the pairs as bare words. In RESP3 they are the value of `flags`.
    fn write_info(&self, reply: &mut Reply) {
        let pairs = 3 + match &self.kind {
            Kind::Text { .. } | Kind::Tag { .. } => 1,
            Kind::Numeric | Kind::Geo => 0,
            Kind::Vector(spec) => spec.info().len(),
        };
        let flags = self.flags.iter().count();
        match reply.protocol {
            Protocol::Resp2 => reply.array(2 * pairs + flags),
            Protocol::Resp3 => reply.map(pairs + 1),
        }
        write_pair(reply, "identifier", &self.identifier);
        write_pair(reply, "attribute", &self.name);
        write_pair(reply, "type", self.kind.keyword().as_bytes());
        match &self.kind {
            Kind::Text { weight } => {
                reply.simple("WEIGHT");
                reply.double(*weight);
            }
            Kind::Tag { separator } => write_pair(reply, "SEPARATOR", separator.as_slice()),
            Kind::Numeric | Kind::Geo => {}
            Kind::Vector(spec) => {
                for (name, value) in spec.info() {
                    reply.simple(name);
                    match value {
                        InfoValue::Text(text) => reply.simple(text),
                        InfoValue::Number(number) => reply.int(number),
                    }
                }
            }
        }
        if reply.protocol == Protocol::Resp3 {
            reply.simple("flags");
            reply.array(flags);
        }
        self.flags.iter_names().for_each(|(name, _)| reply.simple(name));
    }
}

fn write_pair(reply: &mut Reply, name: &str, value: &[u8]) {
    reply.simple(name);
    reply.bulk(value);
}
