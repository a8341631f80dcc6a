//! Parses the well-known text (WKT) of a shape: `POINT(x y)` or `POLYGON((x y, ...), ...)`, where
//! the first ring of a polygon is its shell, and the others are its holes.

use base::budget::Budget;
use base::numbers::parse_f64;

use super::polygon::Polygon;
use super::space::Point;
use super::{Shape, ShapeError, Space};

const SYNTAX_ERROR: ShapeError = ShapeError::Invalid("invalid WKT");
/// The time and the memory of one point, including its share of the polygon.
const POINT_UNITS: usize = 30;
const POINT_BYTES: usize = 128;

impl Shape {
    /// Parses and validates a shape. Keywords may be in any case.
    pub fn parse(text: &[u8], space: Space, budget: &mut Budget) -> Result<Shape, ShapeError> {
        budget.spend(text.len() / 4)?;
        let mut reader = Reader { rest: text, space, budget };

        let shape = if reader.take("POINT") {
            match reader.list(Reader::point)?[..] {
                [point] => Shape::Point(point),
                _ => return Err(SYNTAX_ERROR),
            }
        } else if reader.take("POLYGON") {
            let rings = reader.list(|reader| reader.list(Reader::point))?;
            Shape::Polygon(Polygon::new(rings, space, reader.budget)?.into())
        } else {
            return Err(ShapeError::Invalid("unknown geometry type"));
        };

        if reader.rest.trim_ascii().is_empty() { Ok(shape) } else { Err(SYNTAX_ERROR) }
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    space: Space,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    /// Consumes a token if it comes next.
    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        match self.rest.split_at_checked(token.len()) {
            Some((next, rest)) if next.eq_ignore_ascii_case(token.as_bytes()) => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    /// Reads `(item, item, ...)`, with at least one item.
    fn list<T>(
        &mut self,
        item: impl Fn(&mut Self) -> Result<T, ShapeError>,
    ) -> Result<Vec<T>, ShapeError> {
        if !self.take("(") {
            return Err(SYNTAX_ERROR);
        }

        let mut items = vec![item(self)?];
        while self.take(",") {
            items.push(item(self)?);
        }
        if self.take(")") { Ok(items) } else { Err(SYNTAX_ERROR) }
    }

    fn point(&mut self) -> Result<Point, ShapeError> {
        self.budget.spend(POINT_UNITS)?;
        self.budget.hold(POINT_BYTES)?;

        let x = self.number()?;
        let y = self.number()?;
        let point = self.space.point(x, y);
        point.ok_or(ShapeError::Invalid("invalid geometry: A coordinate is out of range"))
    }

    fn number(&mut self) -> Result<f64, ShapeError> {
        let text = self.rest.trim_ascii_start();
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b')');
        let (number, rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
        self.rest = rest;
        parse_f64(number).ok_or(SYNTAX_ERROR)
    }
}
