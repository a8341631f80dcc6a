//! Keys and values that several benchmarks use.

pub const VALUE: &str = "valuevaluevaluevaluevaluevaluevaluevaluevaluevalue";

pub fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// A short element of a collection.
pub fn element(number: u64) -> String {
    format!("e:{number:012}")
}

/// Very different results for consecutive numbers.
pub fn noise(number: u64) -> u128 {
    u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
}

/// Returns text that compresses like real text. It is different for each number.
pub fn text(number: u64, length: usize) -> String {
    const WORDS: [&str; 16] = [
        "name", "\":\"", "value", "2024-", "user", "id=", "true", "http://", "example", ".com/",
        "count", "[0,", "status", "ok", "left", "right",
    ];
    let mut text = String::with_capacity(length + 16);
    let mut rng = fastrand::Rng::with_seed(number);
    while text.len() < length {
        match rng.u8(..4) {
            0 => text.push_str(&format!("{:x}", rng.u32(..1 << 22))),
            _ => text.push_str(WORDS[rng.usize(..WORDS.len())]),
        }
    }
    text.truncate(length);
    text
}
