//! The value of a property in a row of results.

use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub enum Value {
    /// The row lacks the property.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Arc<[u8]>),
    List(Arc<[Value]>),
}
