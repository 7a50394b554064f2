//! How a field's value is stored: words separated by spaces, times in µs, and `-` for no value.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::time::SystemTime;

use crate::base::{from_unix_us, unix_us};
use crate::election::parse_token;

/// A field's name, and the type of its value.
pub(crate) struct Field<T> {
    pub(crate) name: Cow<'static, str>,
    pub(super) value: PhantomData<T>,
}

/// A field's name and its new text.
pub(crate) type Update = (String, String);

pub(crate) trait Parse: Sized {
    fn parse(text: &str) -> Option<Self>;
}

/// A value that Rust code writes. The election's scripts write the others.
pub(crate) trait Encode {
    fn encode(&self) -> String;
}

impl<T: Encode> Field<T> {
    pub(crate) fn set(self, value: impl Into<Option<T>>) -> Update {
        (self.name.into_owned(), value.into().encode())
    }
}

impl Parse for u64 {
    fn parse(text: &str) -> Option<Self> {
        parse_token(text)
    }
}

impl Encode for u64 {
    fn encode(&self) -> String {
        self.to_string()
    }
}

impl Parse for bool {
    fn parse(text: &str) -> Option<Self> {
        Some(text == "1")
    }
}

impl Parse for String {
    fn parse(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl Encode for String {
    fn encode(&self) -> String {
        self.clone()
    }
}

impl Parse for SystemTime {
    fn parse(text: &str) -> Option<Self> {
        from_unix_us(text.parse().ok()?)
    }
}

impl Encode for SystemTime {
    fn encode(&self) -> String {
        unix_us(*self).to_string()
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self) -> String {
        self.as_ref().map_or_else(|| "-".to_owned(), T::encode)
    }
}

/// One word, and the rest of the text.
impl<A: Parse, B: Parse> Parse for (A, B) {
    fn parse(text: &str) -> Option<Self> {
        let [first, rest] = words(text)?;
        A::parse(first).zip(B::parse(rest))
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn encode(&self) -> String {
        format!("{} {}", self.0.encode(), self.1.encode())
    }
}

/// One entry on each line. Damaged lines are left out.
impl<T: Parse> Parse for Vec<T> {
    fn parse(text: &str) -> Option<Self> {
        Some(text.lines().filter_map(T::parse).collect())
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self) -> String {
        self.iter().map(|entry| entry.encode() + "\n").collect()
    }
}

/// The last word takes the rest of the text.
pub(super) fn words<const N: usize>(text: &str) -> Option<[&str; N]> {
    text.splitn(N, ' ').collect::<Vec<_>>().try_into().ok()
}
