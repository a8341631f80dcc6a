//! A minimal JSON writer for the dashboard's data.

use base::text::json_string_into;

/// A JSON text under construction.
#[derive(Debug, Default)]
pub struct JsonWriter {
    out: Vec<u8>,
}

impl JsonWriter {
    pub fn into_bytes(self) -> Vec<u8> {
        self.out
    }

    /// Writes a comma, unless the output ends with an opening bracket or a field name.
    fn separate(&mut self) {
        if self.out.last().is_some_and(|last| !b"[{:".contains(last)) {
            self.out.push(b',');
        }
    }

    /// Writes `[`, the items and `]`.
    pub fn list(&mut self, items: impl FnOnce(&mut JsonWriter)) -> &mut Self {
        self.separate();
        self.out.push(b'[');
        items(self);
        self.out.push(b']');
        self
    }

    /// Writes `{`, the fields and `}`.
    pub fn object(&mut self, fields: impl FnOnce(&mut JsonWriter)) -> &mut Self {
        self.separate();
        self.out.push(b'{');
        fields(self);
        self.out.push(b'}');
        self
    }

    /// Writes the name of a field. Its value must follow.
    pub fn name(&mut self, name: &str) -> &mut Self {
        self.text(name.as_bytes());
        self.out.push(b':');
        self
    }

    pub fn text(&mut self, text: &[u8]) -> &mut Self {
        self.separate();
        json_string_into(&mut self.out, text);
        self
    }

    pub fn number(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.separate();
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_are_between_items() {
        let mut json = JsonWriter::default();
        json.object(|json| {
            json.name("a").list(|json| {
                json.number(1).text(b"x\"\n").list(|_| {}).object(|_| {}).number(-2);
            });
            json.name("b").text(b"");
        });
        let text = String::from_utf8(json.into_bytes()).unwrap();
        assert_eq!(text, r#"{"a":[1,"x\"\n",[],{},-2],"b":""}"#);
    }
}
