//! Shrinks Lua scripts at compile time, because `EVAL` sends the whole script with every call.

/// Concatenates the parts and applies [`strip`].
macro_rules! lua {
    ($($part:expr),+) => {{
        const SOURCE: &str = concat!($($part),+);
        const STRIPPED: &([u8; SOURCE.len()], usize) = &$crate::election::store::lua::strip(SOURCE);
        match std::str::from_utf8(STRIPPED.0.split_at(STRIPPED.1).0) {
            Ok(script) => script,
            Err(_) => panic!("only whole characters are removed"),
        }
    }};
}
pub(crate) use lua;

/// Removes indentation and whole-line comments, and returns the remaining bytes with their count.
///
/// Line breaks stay, so errors keep their line numbers. No string or comment may span lines.
pub(crate) const fn strip<const N: usize>(source: &str) -> ([u8; N], usize) {
    let (mut rest, mut kept, mut length) = (source.as_bytes(), [0; N], 0);
    let (mut in_code, mut in_comment) = (false, false);
    while let [byte, tail @ ..] = rest {
        match rest {
            [b'\n', ..] => (in_code, in_comment) = (false, false),
            [b'-', b'-', ..] if !in_code => in_comment = true,
            [b' ', ..] => {}
            _ => in_code = !in_comment,
        }
        if in_code || *byte == b'\n' {
            kept[length] = *byte;
            length += 1;
        }
        rest = tail;
    }
    (kept, length)
}

#[cfg(test)]
mod tests {
    #[test]
    fn code_and_line_numbers_survive() {
        assert_eq!(lua!("-- µs\n  a = ' -- ü'\n\n", "  -- b\n  - 1"), "\na = ' -- ü'\n\n\n- 1");
    }
}
