//! Makes requests from a template. `loads.txt` lists the variables.

use std::ops::Range;

use harness::resp::encode_into;

/// With this offset, the names of elements have equal lengths, and the order of their numbers.
const NAME_OFFSET: u64 = 100_000_000;

/// The values of the variables for one call.
#[derive(Clone, Default)]
pub struct Variables<'a> {
    pub prefix: &'a str,
    pub size: u64,
    /// The numbers of the elements for plain parentheses.
    pub elements: Range<u64>,
    pub call: u64,
    pub unique: u64,
    /// The value of `$D`, `$I` or `$P`, which differs between the servers.
    pub own: &'a [u8],
}

impl Variables<'_> {
    pub fn encode(&self, template: &str, out: &mut Vec<u8>) {
        for command in template.split_terminator("; ") {
            let (mut words, mut args) = (command.split(' '), Vec::new());
            while let Some(word) = words.next() {
                let elements = match word.strip_suffix('(') {
                    None => {
                        args.push(self.argument(word, self.elements.start));
                        continue;
                    }
                    Some("") => self.elements.clone(),
                    Some(count) => 1..1 + count.parse::<u64>().expect("a number before ("),
                };
                let group = Vec::from_iter(words.by_ref().take_while(|&word| word != ")"));
                for element in elements {
                    args.extend(group.iter().map(|word| self.argument(word, element)));
                }
            }
            encode_into(out, &args);
        }
    }

    fn argument(&self, word: &str, element: u64) -> Vec<u8> {
        let (tag, word) = word.strip_prefix('@').map_or(("", word), |key| ("{t}", key));
        let (mut out, mut bytes) = (Vec::with_capacity(24), word.bytes());
        out.extend(tag.bytes());
        while let Some(byte) = bytes.next() {
            match byte {
                b'$' => self.append(bytes.next().unwrap_or(b'$'), element, &mut out),
                _ => out.push(byte),
            }
        }
        out
    }

    fn append(&self, variable: u8, element: u64, out: &mut Vec<u8>) {
        let mut name = |number| {
            out.extend(self.prefix.bytes());
            NAME_OFFSET + number
        };
        let number = match variable {
            b'j' => element,
            b'm' => self.size / 2,
            b'n' => self.size,
            b'e' => name(element),
            b'F' => name(1),
            b'M' => name(self.size / 2),
            b'L' => name(self.size),
            b'x' => element % 300,
            b'y' => element / 300,
            b'z' => element * 2,
            b'i' => self.call,
            b'u' => NAME_OFFSET + self.unique,
            b'W' => return out.extend([b'w'; 1000]),
            b'D' | b'I' | b'P' => return out.extend(self.own),
            b'_' => return out.push(b' '),
            b'/' => return out.push(b'\n'),
            b'$' => return out.push(b'$'),
            _ => panic!("no variable ${}", char::from(variable)),
        };
        out.extend(itoa::Buffer::new().format(number).bytes());
    }
}
