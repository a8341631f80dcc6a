//! How the planner's warnings cross the cluster bus between releases.
//!
//! Each warning travels twice: as a sentence in `warnings`, and as data at the same position in
//! `details`. A receiver uses the data if it can read it, and shows the sentence otherwise. The
//! first release neither sends nor reads `details`.

use base::format;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::checks;
use crate::planner::{PlanWarning, WarningTopic};

/// The first release recognizes these topics by the start of the sentence, so its warnings have no
/// other sign of their topic, and ours must keep these words while it may be in the cluster.
const FIRST_RELEASE_TOPICS: [(&str, WarningTopic); 2] =
    [("The keys of ", WarningTopic::LostSlots), ("The key ", WarningTopic::Key)];

/// A list of warnings as it is on the bus.
#[derive(Serialize, Deserialize)]
struct SentWarnings {
    #[serde(rename = "warnings", deserialize_with = "format::lines")]
    sentences: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    details: Vec<WarningDetail>,
}

#[derive(Serialize, Deserialize)]
struct WarningDetail {
    topic: WarningTopic,
    /// `None` if the sender or the receiver does not know this kind of warning.
    #[serde(default, deserialize_with = "checks::if_known")]
    warning: Option<PlanWarning>,
}

/// Writes the fields `warnings` and `details`.
pub(super) fn serialize<S: Serializer>(
    warnings: &[PlanWarning],
    output: S,
) -> Result<S::Ok, S::Error> {
    let detail = |warning: &PlanWarning| {
        let is_known = !matches!(warning, PlanWarning::Described { .. });
        WarningDetail { topic: warning.topic(), warning: is_known.then(|| warning.clone()) }
    };
    let sentences = warnings.iter().map(PlanWarning::to_string).collect();
    SentWarnings { sentences, details: warnings.iter().map(detail).collect() }.serialize(output)
}

/// Reads one warning for each sentence.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Vec<PlanWarning>, D::Error> {
    let SentWarnings { sentences, details } = SentWarnings::deserialize(input)?;
    let mut details = details.into_iter();
    let read = |sentence: String| match details.next() {
        Some(WarningDetail { warning: Some(warning), .. }) => warning,
        Some(WarningDetail { topic, .. }) => PlanWarning::Described { topic, sentence },
        None => PlanWarning::Described { topic: first_release_topic(&sentence), sentence },
    };
    Ok(sentences.into_iter().map(read).collect())
}

fn first_release_topic(sentence: &str) -> WarningTopic {
    let known = FIRST_RELEASE_TOPICS.iter().find(|(start, _)| sentence.starts_with(start));
    known.map_or(WarningTopic::Other, |&(_, topic)| topic)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::autopilot::status::PlanStatus;
    use crate::planner::{KeyOnNode, SlotLoss};

    fn read(text: &[u8]) -> Vec<PlanWarning> {
        format::decode::<PlanStatus>(text).unwrap().warnings
    }

    fn encode(warnings: Vec<PlanWarning>) -> Vec<u8> {
        format::encode(&PlanStatus { warnings, ..PlanStatus::default() })
    }

    fn described(topic: WarningTopic, sentence: &str) -> PlanWarning {
        PlanWarning::Described { topic, sentence: sentence.into() }
    }

    fn samples(name: &str) -> Vec<PlanWarning> {
        let key = KeyOnNode { key: name.into(), node: name.into() };
        let primaries = vec![name.into()];
        vec![
            PlanWarning::LostSlots(SlotLoss { count: 5, has_unowned: true, primaries }),
            PlanWarning::BigKey(key.clone()),
            PlanWarning::HotKey(key),
            described(WarningTopic::Other, name),
            PlanWarning::FailingStep { step: name.into(), error: Some(name.into()) },
            PlanWarning::TooFewVoters {},
        ]
    }

    #[test]
    fn warnings_arrive_as_data_with_single_lines() {
        assert_eq!(read(&encode(samples("a\nb"))), samples("a b"));
    }

    #[test]
    fn sentences_and_topics_survive_a_trip_through_the_first_release() {
        #[derive(Serialize, Deserialize)]
        struct FirstStatus {
            activity: String,
            reason: String,
            warnings: Vec<String>,
            lost_slots: u64,
        }

        let sent = encode(samples("a"));
        let returned = format::encode(&format::decode::<FirstStatus>(&sent).unwrap());
        let expected = samples("a").into_iter().map(|own| described(own.topic(), &own.to_string()));
        assert_eq!(read(&returned), Vec::from_iter(expected));
    }

    #[test]
    fn a_warning_of_a_later_release_keeps_its_sentence_and_its_topic() {
        let text = br#"1 {"activity":"idle","reason":"","lost_slots":0,
            "warnings":["a","b","c"],"details":[
            {"topic":"lost_slots","warning":{"unheard_of":{"count":1}}},
            {"topic":"unheard_of","warning":"unheard_of"},
            {"topic":"other","warning":{"short_shards":{"count":2,"unheard_of":3}}}]}"#;
        let expected = [
            described(WarningTopic::LostSlots, "a"),
            described(WarningTopic::Other, "b"),
            PlanWarning::ShortShards { count: 2 },
        ];
        assert_eq!(read(text), expected);
    }
}
