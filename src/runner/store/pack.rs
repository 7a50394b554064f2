//! Writing MessagePack, which scripts read much faster than JSON, and which takes only one argument.

/// Values in a row. Writing to memory cannot fail, and all lengths are far below 4 GiB.
#[derive(Default)]
pub(crate) struct Packer(pub(super) Vec<u8>);

impl Packer {
    /// Begins a list of this many values.
    pub(super) fn list(&mut self, length: usize) -> &mut Self {
        rmp::encode::write_array_len(&mut self.0, length as u32).ok();
        self
    }

    /// Writes a string, which need not be UTF-8. Lua reads strings with any bytes, but not MessagePack's binary type.
    pub(super) fn text(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        rmp::encode::write_str_len(&mut self.0, text.as_ref().len() as u32).ok();
        self.0.extend_from_slice(text.as_ref());
        self
    }

    pub(super) fn texts(&mut self, texts: &[impl AsRef<[u8]>]) -> &mut Self {
        self.list(texts.len());
        texts.iter().fold(self, Self::text)
    }

    /// Writes `false` for `None`, since a nil would leave a hole in a Lua list.
    pub(super) fn text_or_false(&mut self, text: Option<impl AsRef<[u8]>>) -> &mut Self {
        match text {
            Some(text) => _ = self.text(text),
            None => _ = rmp::encode::write_bool(&mut self.0, false),
        }
        self
    }

    pub(super) fn number(&mut self, number: u32) -> &mut Self {
        rmp::encode::write_uint(&mut self.0, number.into()).ok();
        self
    }
}
