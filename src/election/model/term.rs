//! Fencing tokens: their limit, and how the next one is chosen.

use crate::lua::constants::{self, TOKEN_LIMIT};

/// The largest token, 2^53 - 2. Lua and many JSON readers are exact up to there.
pub(crate) const LONGEST_TOKEN: u64 = TOKEN_LIMIT - 1;

/// The largest token that a group agrees to skip to: the year 2255 in microseconds. It leaves tokens for 7 × 10^12 terms.
pub(crate) const HIGHEST_FLOOR: u64 = constants::HIGHEST_FLOOR;

/// The token of a new term, or `None` if no token is left.
///
/// It is larger than the last one and than every one that this instance has seen (`floor`). It is at least the time in
/// microseconds, so it grows even if Redis has lost the last one.
pub(crate) fn next_token(last: u64, time_us: u64, floor: u64) -> Option<u64> {
    let token = last.max(floor).checked_add(1)?.max(time_us);
    (token <= LONGEST_TOKEN).then_some(token)
}

/// Reads a token: decimal digits, and no more than the limit.
pub(crate) fn parse_token(text: &str) -> Option<u64> {
    // `parse` alone would accept a plus sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok().filter(|token| *token <= LONGEST_TOKEN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_token_is_larger_than_all_that_came_before() {
        let cases = [
            ((0, 1_700, 0), Some(1_700)),
            ((5_000, 1_700, 0), Some(5_001)),
            ((5_000, 1_700, 9_000), Some(9_001)),
            ((1_700, 1_700, 0), Some(1_701)),
            ((LONGEST_TOKEN - 1, 0, 0), Some(LONGEST_TOKEN)),
            ((LONGEST_TOKEN, 0, 0), None),
            ((0, 0, LONGEST_TOKEN), None),
            ((0, LONGEST_TOKEN + 1, 0), None),
            ((u64::MAX, 0, 0), None),
        ];
        for ((last, time, floor), token) in cases {
            assert_eq!(next_token(last, time, floor), token, "last {last} time {time} floor {floor}");
        }
    }

    #[test]
    fn only_digits_within_bounds_are_a_token() {
        let cases = [
            ("1790000000000001", Some(1_790_000_000_000_001)),
            ("9007199254740990", Some(LONGEST_TOKEN)),
            ("9007199254740991", None),
            ("", None),
            ("-1", None),
            ("+1", None),
            ("1.79e+15", None),
            (" 1", None),
            ("99999999999999999999", None),
        ];
        for (text, token) in cases {
            assert_eq!(parse_token(text), token, "{text:?}");
        }
    }
}
