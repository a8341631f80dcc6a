//! Patterns for keys and channels. A pattern such as `user:*` is compared as a prefix, which is
//! faster than a glob match.

use base::glob;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    pub(super) text: Box<[u8]>,
    /// The length of the prefix, if the pattern consists of a prefix and one star.
    prefix: Option<usize>,
}

impl Pattern {
    pub(super) fn new(text: &[u8]) -> Self {
        let prefix = text.strip_suffix(b"*").filter(|before| *before == glob::literal_prefix(text));
        Pattern { text: text.into(), prefix: prefix.map(<[u8]>::len) }
    }

    /// Whether a name matches the pattern. As in Redis, a star does not match the empty name.
    #[inline]
    pub(super) fn matches(&self, name: &[u8]) -> bool {
        match self.prefix {
            Some(len) => !name.is_empty() && name.starts_with(&self.text[..len]),
            None => glob::matches(&self.text, name),
        }
    }

    /// Whether all names with this prefix match: the pattern ends with a star that covers the rest.
    pub(super) fn covers(&self, prefix: &[u8]) -> bool {
        match self.prefix {
            Some(len) => prefix.starts_with(&self.text[..len]),
            // A backslash or a bracket could make the star a plain character.
            None => {
                let is_plain = !self.text.iter().any(|byte| b"[\\".contains(byte));
                is_plain && self.text.ends_with(b"*") && self.matches(prefix)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_match_as_the_glob_does() {
        let patterns =
            ["*", "a*", "ab*", "a**", "a?*", "[a]*", "[a-]*", "\\a*", "a", "", "a*b", "\\*"];
        for pattern in patterns.map(str::as_bytes) {
            for name in ["", "a", "ab", "abc", "b", "*", "\\a"].map(str::as_bytes) {
                let expected = glob::matches(pattern, name);
                assert_eq!(Pattern::new(pattern).matches(name), expected, "{pattern:?} {name:?}");
                let longer = glob::matches(pattern, &[name, b"xyz"].concat());
                assert!(longer || !Pattern::new(pattern).covers(name), "{pattern:?} {name:?}");
            }
        }
    }
}
