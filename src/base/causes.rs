//! An error's message together with its causes, so that `{error}` alone says what happened.

use std::error::Error;

/// The message and the text of each cause, separated by colons. Many errors end with their cause already; then it is left out.
pub(crate) fn with_causes(message: &str, mut cause: Option<&(dyn Error + 'static)>) -> String {
    let mut text = message.to_owned();
    while let Some(error) = cause {
        let what = error.to_string();
        if !text.ends_with(&what) {
            text.push_str(": ");
            text.push_str(&what);
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_cause_is_left_out_only_where_the_text_ends_with_it() {
        let cause = io::Error::other("1");
        for (message, expected) in
            [("task 17 failed", "task 17 failed: 1"), ("task 17 failed: 1", "task 17 failed: 1")]
        {
            assert_eq!(with_causes(message, Some(&cause)), expected);
        }
    }
}
