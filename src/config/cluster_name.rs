//! `cluster-name`: the name of a deployment. Nodes with different names never talk to each other.

use super::setting::{Before, Rewrite, Setting, SettingError};

const NAME_BYTES_MAX: usize = 255;
/// How CONFIG GET and CONFIG SET spell an empty name next to another name.
const EMPTY: &str = "\"\"";

/// `name` or `name other`. The second name allows renaming a cluster in a rolling update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterName {
    /// Empty if the deployment has no name.
    pub name: String,
    /// The name of the nodes that the update has not reached yet. It may be empty.
    pub other: Option<String>,
}

fn parse_name(word: &[u8]) -> Result<String, SettingError> {
    let is_valid = |b: &u8| b.is_ascii_alphanumeric() || b"-._/:".contains(b);
    if word == EMPTY.as_bytes() {
        Ok(String::new())
    } else if word.len() <= NAME_BYTES_MAX && word.iter().all(is_valid) {
        Ok(String::from_utf8_lossy(word).into())
    } else {
        Err("a name has at most 255 letters, digits and the characters - . _ / :".into())
    }
}

impl Setting for ClusterName {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "one or two names".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        match *args {
            [] => Ok(ClusterName::default()),
            [name] => Ok(ClusterName { name: parse_name(name)?, other: None }),
            [name, other] => {
                Ok(ClusterName { name: parse_name(name)?, other: Some(parse_name(other)?) })
            }
            _ => Err("expected a name, or the new and the old name".into()),
        }
    }

    fn show(&self, _: &()) -> Vec<u8> {
        let Some(other) = &self.other else { return self.name.clone().into_bytes() };
        [&self.name, other].map(|name| if name.is_empty() { EMPTY } else { name }).join(" ").into()
    }

    fn rewrite(&self, (): &(), default: &Self) -> Rewrite {
        match self.show(&()) {
            shown if !shown.is_empty() => Rewrite::line(shown, true),
            _ if self == default => Rewrite::Remove,
            _ => Rewrite::line(EMPTY.into(), true),
        }
    }
}
