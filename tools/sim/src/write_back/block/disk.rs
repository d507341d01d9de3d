//! The reference model of a device: its content as of the last flush, and the changes since. After a failure, the device
//! may hold any prefix of those changes, and nothing else.

use bytes::Bytes;

/// A write, or a trim with zeros as its data.
#[derive(Clone)]
pub(crate) struct Change {
    pub offset: usize,
    pub data: Bytes,
}

impl Change {
    fn apply(&self, content: &mut [u8]) {
        content[self.offset..][..self.data.len()].copy_from_slice(&self.data);
    }
}

/// See the module.
pub(crate) struct Disk {
    flushed: Vec<u8>,
    changes: Vec<Change>,
    /// With all changes.
    pub content: Vec<u8>,
}

impl Disk {
    pub(crate) fn new(content: Vec<u8>) -> Disk {
        Disk { flushed: content.clone(), changes: Vec::new(), content }
    }

    /// Called before the request is sent, because one that fails may take effect too.
    pub(crate) fn change(&mut self, change: Change) {
        change.apply(&mut self.content);
        self.changes.push(change);
    }

    pub(crate) fn flush(&mut self) {
        self.changes.drain(..).for_each(|change| change.apply(&mut self.flushed));
    }

    /// The most changes that give this content; `None` if no prefix of them does.
    pub(crate) fn prefix_of(&self, found: &[u8]) -> Option<usize> {
        let mut content = self.flushed.clone();
        let mut longest = (content == found).then_some(0);
        for (number, change) in self.changes.iter().enumerate() {
            change.apply(&mut content);
            longest = (content == found).then_some(number + 1).or(longest);
        }
        longest
    }

    /// Goes on from what a new connection has found, which is not durable merely because it was read. Returns whether
    /// changes were lost; `None` if the content is impossible.
    pub(crate) fn recover(&mut self, found: &[u8]) -> Option<bool> {
        let kept = self.prefix_of(found)?;
        let has_loss = kept < self.changes.len();
        self.changes.truncate(kept);
        self.content.copy_from_slice(found);
        Some(has_loss)
    }
}

/// Where two contents first differ, for a message.
pub(crate) fn difference(found: &[u8], expected: &[u8]) -> String {
    match found.iter().zip(expected).position(|(found, expected)| found != expected) {
        Some(at) => format!("byte {at} is {}, not {}", found[at], expected[at]),
        None => format!("it has {} bytes, not {}", found.len(), expected.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prefixes_that_include_the_last_flush_are_accepted() {
        let mut disk = Disk::new(vec![0; 3]);
        for offset in 0..3 {
            disk.change(Change { offset, data: Bytes::from_static(&[7]) });
            if offset == 0 {
                disk.flush();
            }
        }
        let found = [[0, 0, 0], [7, 0, 7], [7, 0, 0], [7, 7, 7]];
        assert_eq!(found.map(|it| disk.prefix_of(&it)), [None, None, Some(0), Some(2)]);
        assert_eq!(disk.recover(&[7, 7, 0]), Some(true));
        assert_eq!((disk.prefix_of(&[7, 7, 7]), disk.prefix_of(&[7, 0, 0])), (None, Some(0)));
    }
}
