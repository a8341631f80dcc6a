//! Double Metaphone (Lawrence Philips, 2000), which gives words that sound alike the same code.
//!
//! Like Redis, we use only the primary code, with the same rules for every language, and skip
//! letters beyond ASCII. The rules for names that contain spaces are left out, because a term is a
//! single word. The crates for this algorithm all depend on a regular expression engine.

/// Starts every code. No term has upper-case letters, so a code cannot be mistaken for a stem.
pub const CODE_PREFIX: &[u8] = b"DM:";
const SOUNDS_MAX: usize = 4;

/// The sounds of some letters, and the number of these letters.
type Step = (&'static str, usize);

/// Returns the code of a term, or `None` if it has no sounds.
pub fn code(term: &[u8]) -> Option<Vec<u8>> {
    let has_w_or_k = term.iter().any(|letter| b"wk".contains(letter));
    let is_slavic_or_germanic = has_w_or_k || term.windows(2).any(|pair| pair == b"cz");
    let mut word = Word { letters: term, position: 0, is_slavic_or_germanic };
    if word.has(0, &["gn", "kn", "pn", "wr", "ps"]) {
        word.position = 1;
    }

    let mut sounds = Vec::new();
    while word.position < term.len() && sounds.len() < SOUNDS_MAX {
        let (more, letters) = word.step();
        sounds.extend_from_slice(more.as_bytes());
        word.position += letters;
    }
    sounds.truncate(SOUNDS_MAX);
    if sounds.is_empty() { None } else { Some([CODE_PREFIX, &sounds].concat()) }
}

struct Word<'a> {
    letters: &'a [u8],
    position: usize,
    is_slavic_or_germanic: bool,
}

impl Word<'_> {
    /// Returns true if one of the texts starts at this offset from the current letter.
    fn has(&self, offset: isize, texts: &[&str]) -> bool {
        let start = self.position.checked_add_signed(offset);
        let rest = start.and_then(|start| self.letters.get(start..)).unwrap_or_default();
        texts.iter().any(|text| rest.starts_with(text.as_bytes()))
    }

    fn starts_with(&self, texts: &[&str]) -> bool {
        Word { position: 0, ..*self }.has(0, texts)
    }

    fn is_vowel(&self, offset: isize) -> bool {
        self.has(offset, &["a", "e", "i", "o", "u", "y"])
    }

    /// Returns true if the letter at this offset is the last one.
    fn is_last(&self, offset: usize) -> bool {
        self.position + offset + 1 == self.letters.len()
    }

    /// Consumes the current letter, and the next if it is one of `silent`.
    fn single(&self, sounds: &'static str, silent: &[&str]) -> Step {
        (sounds, 1 + usize::from(self.has(1, silent)))
    }

    fn step(&self) -> Step {
        let is_first = self.position == 0;
        match self.letters[self.position] {
            _ if is_first && self.is_vowel(0) => ("A", 1),
            b'b' => self.single("P", &["b"]),
            b'c' if self.has(0, &["chia"]) || self.is_in_germanic_ach() => ("K", 2),
            b'c' if self.has(0, &["ch"]) => (if self.is_hard_ch() { "K" } else { "X" }, 2),
            b'c' => self.letter_c(),
            b'd' if self.has(0, &["dgi", "dge", "dgy"]) => ("J", 3),
            b'd' if self.has(0, &["dg"]) => ("TK", 2),
            b'd' => self.single("T", &["t", "d"]),
            b'f' => self.single("F", &["f"]),
            b'g' if self.has(0, &["gh"]) => (self.sounds_of_gh(), 2),
            b'g' => self.letter_g(),
            b'h' if (is_first || self.is_vowel(-1)) && self.is_vowel(1) => ("H", 2),
            b'j' => self.letter_j(),
            b'k' => self.single("K", &["k"]),
            b'l' => self.single("L", &["l"]),
            b'm' if self.has(-1, &["umb"]) && (self.is_last(1) || self.has(2, &["er"])) => ("M", 2),
            b'm' => self.single("M", &["m"]),
            b'n' => self.single("N", &["n"]),
            b'p' if self.has(0, &["ph"]) => ("F", 2),
            b'p' => self.single("P", &["p", "b"]),
            b'q' => self.single("K", &["q"]),
            b'r' if self.is_french_final_r() => ("", 1),
            b'r' => self.single("R", &["r"]),
            b's' => self.letter_s(),
            b't' if self.has(0, &["tion", "tia", "tch"]) => ("X", 3),
            b't' if self.has(0, &["th", "tth"]) => {
                let is_hard = self.has(2, &["om", "am"]) || self.starts_with(&["sch"]);
                (if is_hard { "T" } else { "0" }, 2)
            }
            b't' => self.single("T", &["t", "d"]),
            b'v' => self.single("F", &["v"]),
            b'w' if self.has(0, &["wr"]) => ("R", 2),
            b'w' if is_first && (self.is_vowel(1) || self.has(0, &["wh"])) => ("A", 1),
            b'w' if self.has(0, &["wicz", "witz"]) && !self.starts_with(&["sch"]) => ("TS", 4),
            b'x' if is_first => ("S", 1),
            b'x' if self.is_last(0) && self.has(-2, &["au", "ou"]) => ("", 1),
            b'x' => self.single("KS", &["c", "x"]),
            b'z' if self.has(0, &["zh"]) => ("J", 2),
            b'z' => self.single("S", &["z"]),
            _ => ("", 1),
        }
    }

    /// As in "Bach" and "Bacher".
    fn is_in_germanic_ach(&self) -> bool {
        self.position > 1
            && !self.is_vowel(-2)
            && self.has(-1, &["ach"])
            && (!self.has(2, &["i", "e"]) || self.has(-2, &["bacher", "macher"]))
    }

    /// As in "Michael", "chorus", "orchestra" and "McHugh".
    fn is_hard_ch(&self) -> bool {
        let is_first = self.position == 0;
        let is_greek = self.has(1, &["harac", "haris", "hor", "hym", "hem"]);
        let ends_syllable =
            self.is_last(1) || self.has(2, &["l", "r", "n", "m", "b", "h", "f", "v", "w"]);

        (!is_first && self.has(0, &["chae"]))
            || (is_first && is_greek && !self.has(0, &["chore"]))
            || self.starts_with(&["sch", "mc"])
            || self.has(-2, &["orches", "archit", "orchid"])
            || self.has(2, &["t", "s"])
            || ((is_first || self.has(-1, &["a", "o", "u", "e"])) && ends_syllable)
    }

    fn letter_c(&self) -> Step {
        let is_second = self.position == 1;
        if (self.position == 0 && self.has(0, &["caesar"]))
            || (self.has(0, &["cz"]) && !self.has(-2, &["wicz"]))
        {
            return ("S", 2);
        }
        if self.has(1, &["cia"]) {
            return ("X", 3);
        }

        // Compare "accident" and "bellocchio", but not "McClellan".
        if self.has(0, &["cc"]) && !(is_second && self.has(-1, &["m"])) {
            if !self.has(2, &["i", "e", "h"]) || self.has(2, &["hu"]) {
                return ("K", 2);
            }
            let is_english =
                (is_second && self.has(-1, &["a"])) || self.has(-1, &["uccee", "ucces"]);
            return (if is_english { "KS" } else { "X" }, 3);
        }

        if self.has(1, &["i", "e", "y"]) {
            ("S", 2)
        } else if self.has(1, &["ce", "ci"]) {
            ("K", 1)
        } else {
            self.single("K", &["c", "k", "g", "q"])
        }
    }

    /// Compare "Ghislane", "ghost", "bough", "laugh" and "night".
    fn sounds_of_gh(&self) -> &'static str {
        if self.position == 0 {
            if self.has(2, &["i"]) { "J" } else { "K" }
        } else if !self.is_vowel(-1) {
            "K"
        } else if self.has(-2, &["b", "h", "d"])
            || self.has(-3, &["b", "h", "d"])
            || self.has(-4, &["b", "h"])
            || self.has(-1, &["i"])
        {
            ""
        } else if self.has(-1, &["u"]) && self.has(-3, &["c", "g", "l", "r", "t"]) {
            "F"
        } else {
            "K"
        }
    }

    fn letter_g(&self) -> Step {
        const HARD_STARTS: [&str; 12] =
            ["y", "es", "ep", "eb", "el", "ey", "ib", "il", "in", "ie", "ei", "er"];

        if self.has(1, &["n"]) {
            let is_spoken = (self.position == 1 && self.is_vowel(-1))
                || self.has(2, &["ey"])
                || self.is_slavic_or_germanic;
            return (if is_spoken { "KN" } else { "N" }, 2);
        }
        if self.has(1, &["li"]) && !self.is_slavic_or_germanic {
            return ("KL", 2);
        }
        if !self.has(1, &["e", "i", "y"]) && !self.has(-1, &["aggi", "oggi"]) {
            return self.single("K", &["g"]);
        }

        let is_soft_exception = self.starts_with(&["danger", "ranger", "manger"])
            || self.has(-1, &["e", "i", "rgy", "ogy"]);
        let is_hard = (self.position == 0 && self.has(1, &HARD_STARTS))
            || (self.has(1, &["er", "y"]) && !is_soft_exception)
            || self.starts_with(&["sch"])
            || self.has(1, &["et"]);
        (if is_hard { "K" } else { "J" }, 2)
    }

    fn letter_j(&self) -> Step {
        if self.has(0, &["jose"]) {
            return (if self.letters == b"jose" { "H" } else { "J" }, 1);
        }

        let is_silent = self.position > 0
            && !self.is_last(0)
            && (self.has(1, &["l", "t", "k", "s", "n", "m", "b", "z"])
                || self.has(-1, &["s", "k", "l"]));
        self.single(if is_silent { "" } else { "J" }, &["j"])
    }

    /// As in "Rogier", but not "Hochmeier".
    fn is_french_final_r(&self) -> bool {
        self.is_last(0)
            && self.has(-2, &["ie"])
            && !self.has(-4, &["me", "ma"])
            && !self.is_slavic_or_germanic
    }

    fn letter_s(&self) -> Step {
        // Silent in "island" and "Artois".
        if self.has(-1, &["isl", "ysl"]) || (self.is_last(0) && self.has(-2, &["ai", "oi"])) {
            ("", 1)
        } else if self.position == 0 && self.has(0, &["sugar"]) {
            ("X", 1)
        } else if self.has(0, &["sh"]) {
            (if self.has(1, &["heim", "hoek", "holm", "holz"]) { "S" } else { "X" }, 2)
        } else if self.has(0, &["sio", "sia", "sci", "sce", "scy"]) {
            ("S", 3)
        } else if self.has(0, &["sch"]) {
            (if self.has(3, &["oo", "uy", "ed", "em"]) { "SK" } else { "X" }, 3)
        } else if self.has(0, &["sc"]) {
            ("SK", 3)
        } else {
            self.single("S", &["s", "z"])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_their_primary_codes() {
        let examples = "john:JN smith:SM0 schmidt:XMT catherine:K0RN knight:NT wright:RT \
            thompson:TMPS michael:MKL michelle:MXL jose:HS xavier:SF caesar:SSR chianti:KNT \
            accident:AKST laugh:LF ghost:KST edge:AJ sugar:XKR island:ALNT school:SKL thumb:0M \
            filipowicz:FLPT breaux:PR cagney:KKN danger:TNJR nation:NXN zhao:J françois:FRN";
        for (word, expected) in examples.split(' ').filter_map(|pair| pair.split_once(':')) {
            let code = String::from_utf8(code(word.as_bytes()).unwrap()).unwrap();
            assert_eq!(code, format!("DM:{expected}"), "{word}");
        }
        assert_eq!(code("42猫".as_bytes()), None);
    }
}
