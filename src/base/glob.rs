//! Glob-style patterns of KEYS, SCAN, PSUBSCRIBE, CONFIG GET and ACL rules (Redis:
//! `stringmatchlen`). Works on bytes and without recursion. Matching takes O(pattern length * text
//! length) time.

/// A pattern with more stars than this does not match. Neighbouring stars count as one star. Stars
/// at the end of the pattern do not count.
const STARS_MAX: u32 = 1000;

/// Whether the whole of `text` matches `pattern`. Supports `*`, `?`, `[abc]`, `[^a-z]`, and `\`
/// before a byte that is taken literally. As in Redis, an empty text matches only an empty pattern,
/// not `*`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    search(pattern, text, Case::Sensitive)
}

/// Like [`matches`], but ignores the case of ASCII letters.
pub fn matches_nocase(pattern: &[u8], text: &[u8]) -> bool {
    search(pattern, text, Case::Ignored)
}

/// Returns the bytes before the first special character. Each match begins with them.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    &pattern[..pattern.iter().take_while(|&&byte| !is_special(byte)).count()]
}

fn is_special(byte: u8) -> bool {
    matches!(byte, b'*' | b'?' | b'[' | b'\\')
}

#[derive(Clone, Copy, PartialEq)]
enum Case {
    Sensitive,
    Ignored,
}

impl Case {
    fn fold(self, byte: u8) -> u8 {
        match self {
            Case::Sensitive => byte,
            Case::Ignored => byte.to_ascii_lowercase(),
        }
    }

    fn equal(self, a: u8, b: u8) -> bool {
        self.fold(a) == self.fold(b)
    }
}

/// Matches from left to right, and backtracks to the last star after a mismatch.
#[inline(always)] // so that `case` is a constant
fn search(mut pattern: &[u8], mut text: &[u8], case: Case) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }

    // The backtracking point: the pattern after the last star, and the text where the latest try
    // began. After a mismatch, the next try begins one byte later. Earlier stars need no second
    // try, because they could only leave less text for the last star.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let mut stars = 0;
    loop {
        if let [b'*', ..] = pattern {
            pattern = after_stars(pattern);
            if pattern.is_empty() {
                return true;
            }
            stars += 1;
            if stars > STARS_MAX {
                return false;
            }
            retry = Some((pattern, text));
        }

        match (match_byte(pattern, text[0], case), retry) {
            (Some(rest), _) => {
                pattern = rest;
                text = &text[1..];
            }
            (None, None) => return false,
            (None, Some((behind_star, tried))) => {
                pattern = behind_star;
                text = &tried[1..];
                // Skip ahead to the next occurrence of the literal that follows the star.
                if case == Case::Sensitive && !is_special(pattern[0]) {
                    text = &text[text.iter().take_while(|&&byte| byte != pattern[0]).count()..];
                }
                retry = Some((pattern, text));
            }
        }
        if text.is_empty() {
            return after_stars(pattern).is_empty();
        }
    }
}

fn after_stars(pattern: &[u8]) -> &[u8] {
    &pattern[pattern.iter().take_while(|b| **b == b'*').count()..]
}

/// Returns the rest of the pattern if its first element matches `byte`, otherwise `None`.
#[inline(always)]
fn match_byte(pattern: &[u8], byte: u8, case: Case) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', class @ ..] => match_class(class, byte, case),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
            case.equal(*literal, byte).then_some(rest)
        }
    }
}

/// Matches a byte against a character class, such as `[a-z]`. `class` is the pattern after the `[`.
/// If the byte is in the class, returns the pattern after the `]`, otherwise `None`. If the `]` is
/// missing, the class ends at the end of the pattern.
fn match_class(class: &[u8], byte: u8, case: Case) -> Option<&[u8]> {
    let (negated, mut class) = match class {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, class),
    };
    let mut found = false;
    loop {
        class = match class {
            [] => break,
            [b']', rest @ ..] => {
                class = rest;
                break;
            }
            // An escaped byte must match exactly, even in a case-insensitive match.
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
            [from, b'-', to, rest @ ..] => {
                found |= in_range(*from, *to, byte, case);
                rest
            }
            [literal, rest @ ..] => {
                found |= case.equal(*literal, byte);
                rest
            }
        };
    }
    (found != negated).then_some(class)
}

/// Whether `byte` is in the range. The bounds may be swapped. Bytes are compared as signed numbers,
/// like C's `char` on x86.
fn in_range(from: u8, to: u8, byte: u8, case: Case) -> bool {
    let (from, to) = if from as i8 > to as i8 { (to, from) } else { (from, to) };
    let signed = |byte: u8| case.fold(byte) as i8;
    (signed(from)..=signed(to)).contains(&signed(byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_pattern_elements_match() {
        let good: [(&str, &str); 18] = [
            ("", ""),
            ("abc", "abc"),
            ("*", "abc"),
            ("a*", "a"),
            ("*c", "abc"),
            ("a**c", "abbc"),
            ("h?llo", "hallo"),
            ("h[ae]llo", "hello"),
            ("h[^e]llo", "hallo"),
            ("[a-c]x", "bx"),
            ("[c-a]x", "bx"),
            ("\\*", "*"),
            ("[\\]]", "]"),
            ("a\\", "a\\"),
            ("[abc", "b"),
            ("[^", "x"),
            ("[a-]", "]"),
            ("*[0-9]*z", "ab1cz"),
        ];
        for (pattern, text) in good {
            assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
        let bad: [(&str, &str); 13] = [
            ("", "a"),
            ("a", ""),
            ("*", ""),
            ("?", ""),
            ("abc", "ab"),
            ("ab", "abc"),
            ("*b", "abc"),
            ("[", "["),
            ("[]", "]"),
            ("[^a", "a"),
            ("ABC", "abc"),
            ("\\*", "a"),
            ("a?", "a"),
        ];
        for (pattern, text) in bad {
            assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
    }

    #[test]
    fn case_can_be_ignored_except_for_escapes_in_classes() {
        assert!(matches_nocase(b"aB[C-E]", b"AbD"));
        assert!(matches_nocase(b"[ab]", b"B"));
        assert!(!matches_nocase(b"[\\a]", b"A"));
        assert!(matches_nocase(b"\\a", b"A"));
    }

    #[test]
    fn ranges_compare_signed_bytes() {
        assert!(matches(b"[\xff-\x01]", b"\0"));
        assert!(!matches(b"[a-\xff]", b"b"));
        assert!(matches(b"[a-\xff]", b"A"));
    }

    #[test]
    fn patterns_with_too_many_stars_do_not_match() {
        let text = b"ba".repeat(2000);
        assert!(matches(&b"*a".repeat(STARS_MAX as usize), &text));
        assert!(!matches(&b"*a".repeat(STARS_MAX as usize + 1), &text));
        assert!(!matches(&[&b"*a".repeat(900)[..], b"*c"].concat(), &b"a".repeat(20_000)));
    }

    /// Matches with a simple algorithm: tries every length for every star.
    fn naive(pattern: &[u8], text: &[u8], case: Case) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|n| naive(rest, &text[n..], case)),
            (_, []) => false,
            (_, [byte, later @ ..]) => {
                match_byte(pattern, *byte, case).is_some_and(|rest| naive(rest, later, case))
            }
        }
    }

    fn bytes(of: &'static [u8], max: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(of), 0..max)
    }

    proptest! {
        #[test]
        fn the_search_agrees_with_the_simple_matcher(
            pattern in bytes(b"ab*?[]^-\\A", 10),
            text in bytes(b"abA]", 10),
        ) {
            for case in [Case::Sensitive, Case::Ignored] {
                let empty = text.is_empty() && !pattern.is_empty();
                let expected = naive(&pattern, &text, case) && !empty;
                prop_assert_eq!(search(&pattern, &text, case), expected);
            }
        }

        #[test]
        fn a_pattern_without_special_characters_matches_itself(text in bytes(b"abc:{}-^]", 20)) {
            prop_assert!(matches(&text, &text));
        }
    }
}
