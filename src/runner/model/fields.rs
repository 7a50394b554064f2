//! The fields of a stream's entry.

use std::{fmt, iter};

/// A field's name and value.
pub(crate) type Field<'a> = (&'a [u8], &'a [u8]);

/// Fields in their order. They share one allocation, since allocating each would take longer than running a short task.
/// Names and values alternate there, each after its length as a native `usize`.
#[derive(Default)]
pub(crate) struct Fields {
    bytes: Vec<u8>,
    len: usize,
}

impl Fields {
    /// Reads strings in the same layout. The first one goes to `read_id`, and the others are the fields.
    pub(crate) fn unpack<T>(
        mut bytes: Vec<u8>,
        read_id: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<(T, Self)> {
        let mut rest = &*bytes;
        let id = read_id(take_string(&mut rest)?)?;
        let (start, mut len) = (bytes.len() - rest.len(), 0);
        while !rest.is_empty() {
            take_field(&mut rest)?;
            len += 1;
        }
        bytes.drain(..start);
        Some((id, Self { bytes, len }))
    }

    /// How many bytes the first entry takes among strings in the same layout, if it has an id and this many fields.
    pub(crate) fn packed_len(strings: &[u8], field_count: u64) -> Option<usize> {
        let mut rest = strings;
        let _id = take_string(&mut rest)?;
        for _ in 0..field_count {
            take_field(&mut rest)?;
        }
        Some(strings.len() - rest.len())
    }

    pub(crate) fn push(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        for string in [name.as_ref(), value.as_ref()] {
            self.bytes.extend_from_slice(&string.len().to_ne_bytes());
            self.bytes.extend_from_slice(string);
        }
        self.len += 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many bytes the names and values have.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() - 2 * self.len * size_of::<usize>()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Field<'_>> + Clone {
        let mut rest = &*self.bytes;
        iter::from_fn(move || take_field(&mut rest))
    }

    /// The values of the fields that have this name, from the field at `index` on.
    pub(crate) fn values_from(&self, index: usize, name: &str) -> impl Iterator<Item = &[u8]> {
        self.iter().skip(index).filter(move |(field, _)| *field == name.as_bytes()).map(|(_, value)| value)
    }

    /// The value of the first field that has this name.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.values_from(0, name).next()
    }

    /// The number of fields before a suffix with these names. `None` if the suffix differs, or nothing precedes it.
    pub(crate) fn len_before(&self, names: &[&str]) -> Option<usize> {
        let len = self.len.checked_sub(names.len()).filter(|len| *len > 0)?;
        self.iter()
            .skip(len)
            .map(|(name, _)| name)
            .eq(names.iter().map(|name| name.as_bytes()))
            .then_some(len)
    }
}

impl<N: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(N, V)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut fields = Self::default();
        pairs.into_iter().for_each(|(name, value)| fields.push(name, value));
        fields.bytes.shrink_to_fit();
        fields
    }
}

impl fmt::Debug for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(|(name, _)| String::from_utf8_lossy(name))).finish()
    }
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<Field<'a>> {
    Some((take_string(bytes)?, take_string(bytes)?))
}

fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    bytes.split_off(..usize::from_ne_bytes(*length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_with_whole_fields_is_unpacked() {
        let bytes = Fields::from_iter([("1-0", "a"), ("", "b"), ("cd", "odd")]).bytes;
        let unpack = |end: usize| Fields::unpack(bytes[..end].to_vec(), |id| (id == b"1-0").then_some(()));
        let read = Vec::from_iter((0..=bytes.len()).filter_map(unpack).map(|((), fields)| fields));
        assert_eq!(Vec::from_iter(read.iter().map(|it| (it.len(), it.size()))), [(0, 0), (1, 1), (2, 4)]);
        assert_eq!(["a", "b", "cd"].map(|name| read[2].get(name)), [Some(&b""[..]), Some(b"cd"), None]);
    }
}
