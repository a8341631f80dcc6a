//! Writes the parts of FT.INFO that describe the definition. Their order matters, because client
//! libraries read them by position.

use base::resp::{Protocol, Reply};

use super::{Field, FieldType, IndexDefinition, IndexFlags, KeyType, Language, StopWords};
use crate::vectors::InfoValue;

impl IndexDefinition {
    /// Writes the names and values of `index_options`, `index_definition`, `attributes` and, if the
    /// index has custom stop words, `stopwords_list`. Returns the number of pairs written.
    pub fn write_info(&self, reply: &mut Reply) -> usize {
        reply.simple("index_options");
        let options = self.flags - IndexFlags::SKIPINITIALSCAN - IndexFlags::INDEXALL;
        reply.array(options.iter().count());
        for (name, _) in options.iter_names() {
            reply.simple(name);
        }

        reply.simple("index_definition");
        self.write_rules(reply);

        reply.simple("attributes");
        reply.array(self.fields.len());
        for field in &self.fields {
            field.write_info(reply);
        }

        let StopWords::Own(words) = &self.stop_words else { return 3 };
        reply.simple("stopwords_list");
        reply.array(words.len());
        for word in words {
            reply.bulk(word);
        }
        4
    }

    fn write_rules(&self, reply: &mut Reply) {
        let language =
            if self.language == Language::default() { None } else { Some(self.language.name()) };
        let optional = [
            ("filter", self.filter.as_deref()),
            ("default_language", language.map(str::as_bytes)),
            ("language_field", self.language_field.as_deref()),
            ("score_field", self.score_field.as_deref()),
            ("payload_field", self.payload_field.as_deref()),
        ];
        let given = optional.iter().filter_map(|&(name, value)| Some((name, value?)));

        // Four entries are always present: key_type, prefixes, default_score and indexes_all.
        reply.map(4 + given.clone().count());
        write_pair(
            reply,
            "key_type",
            if self.key_type == KeyType::Hash { b"HASH" } else { b"JSON" },
        );
        reply.simple("prefixes");
        reply.array(self.prefixes.len());
        for prefix in &self.prefixes {
            reply.bulk(prefix);
        }
        for (name, value) in given {
            write_pair(reply, name, value);
        }
        reply.simple("default_score");
        reply.double(self.score);
        reply.simple("indexes_all");
        reply.simple(if self.flags.contains(IndexFlags::INDEXALL) { "true" } else { "false" });
    }
}

impl Field {
    /// In RESP2 the flags follow the pairs as bare words. In RESP3 they are the value of `flags`.
    fn write_info(&self, reply: &mut Reply) {
        // Every field has an identifier, an attribute name and a type.
        let pairs = 3 + match &self.kind {
            FieldType::Text { phonetic: Some(_), .. } => 2,
            FieldType::Text { .. } | FieldType::Tag { .. } => 1,
            FieldType::Numeric | FieldType::Geo => 0,
            FieldType::GeoShape(_) => 1,
            FieldType::Vector(spec) => spec.info().len(),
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
            FieldType::Text { weight, phonetic } => {
                reply.simple("WEIGHT");
                reply.double(*weight);
                if let Some(matcher) = phonetic {
                    write_pair(reply, "PHONETIC", matcher.as_bytes());
                }
            }
            FieldType::Tag { separator } => write_pair(reply, "SEPARATOR", separator.as_slice()),
            FieldType::Numeric | FieldType::Geo => {}
            FieldType::GeoShape(space) => {
                write_pair(reply, "coord_system", space.keyword().as_bytes());
            }
            FieldType::Vector(spec) => {
                for (name, value) in spec.info() {
                    reply.simple(name);
                    match value {
                        InfoValue::Text(text) => reply.simple(text),
                        InfoValue::Number(number) => reply.int(number),
                        InfoValue::Fraction(number) => reply.double(number),
                    }
                }
            }
        }

        if reply.protocol == Protocol::Resp3 {
            reply.simple("flags");
            reply.array(flags);
        }
        for (name, _) in self.flags.iter_names() {
            reply.simple(name);
        }
    }
}

fn write_pair(reply: &mut Reply, name: &str, value: &[u8]) {
    reply.simple(name);
    reply.bulk(value);
}
