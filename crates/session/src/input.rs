//! Received bytes that are not parsed yet.
//!
//! Owns a small buffer that input never grows: decoders check a message's size before they wait for
//! it.

/// A buffer between a socket and a decoder.
pub struct Input {
    memory: Box<[u8]>,
    /// `memory[start..end]` is received and not taken.
    start: usize,
    end: usize,
}

impl Input {
    pub fn new(bytes: usize) -> Self {
        Self { memory: vec![0; bytes].into(), start: 0, end: 0 }
    }

    /// Makes it at least `bytes` large, and keeps what waits.
    pub fn enlarge(&mut self, bytes: usize) {
        if bytes > self.memory.len() {
            let mut memory = std::mem::take(&mut self.memory).into_vec();
            memory.resize(bytes, 0);
            self.memory = memory.into();
        }
    }

    /// The bytes that are received and not taken.
    pub fn waiting(&self) -> &[u8] {
        &self.memory[self.start..self.end]
    }

    fn len(&self) -> usize {
        self.end - self.start
    }

    /// Takes `N` bytes; `None` when there are fewer.
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.memory[self.start..self.end].first_chunk()?;
        self.start += N;
        Some(bytes)
    }

    /// Takes `length` bytes; `None` when there are fewer.
    pub fn take_slice(&mut self, length: usize) -> Option<&[u8]> {
        let bytes = self.memory[self.start..self.end].get(..length)?;
        self.start += length;
        Some(bytes)
    }

    /// Takes what fits into `target`, returns how much that was.
    pub fn take_into(&mut self, target: &mut [u8]) -> usize {
        let length = target.len().min(self.len());
        let bytes = self.take_slice(length).expect("at most what is there");
        target[..length].copy_from_slice(bytes);
        length
    }

    /// Throws up to `length` bytes away, returns how many.
    pub fn skip(&mut self, length: usize) -> usize {
        let length = length.min(self.len());
        self.start += length;
        length
    }

    /// Returns space to receive into, sized so that at most `limit` bytes are buffered.
    pub fn space(&mut self, limit: usize) -> &mut [u8] {
        let available = limit.min(self.memory.len()).saturating_sub(self.len());
        if self.start > 0 && self.end + available > self.memory.len() {
            self.memory.copy_within(self.start..self.end, 0);
        } else if self.start < self.end {
            return &mut self.memory[self.end..self.end + available];
        }
        self.end -= self.start;
        self.start = 0;
        &mut self.memory[self.end..self.end + available]
    }

    /// `count` bytes were received into [`Input::space`].
    pub fn received(&mut self, count: usize) {
        assert!(self.end + count <= self.memory.len(), "more was received than there is space");
        self.end += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INPUT_BYTES: usize = 1024;

    #[test]
    fn space_is_found_at_the_front_again() {
        let mut input = Input::new(INPUT_BYTES);
        assert_eq!(input.space(usize::MAX).len(), INPUT_BYTES);
        input.space(usize::MAX).fill(7);
        input.received(INPUT_BYTES);
        assert_eq!(input.skip(INPUT_BYTES - 3), INPUT_BYTES - 3);
        assert_eq!(input.space(28).len(), 25);
        assert_eq!(input.take::<3>(), Some([7; 3]));
        assert_eq!(input.take::<1>(), None);
        assert_eq!(input.space(usize::MAX).len(), INPUT_BYTES);
    }

    #[test]
    fn waiting_bytes_stay_where_they_are_while_there_is_space() {
        let mut input = Input::new(INPUT_BYTES);
        input.space(4).copy_from_slice(b"abcd");
        input.received(4);
        assert_eq!(input.take(), Some(*b"a"));
        input.space(5).copy_from_slice(b"ef");
        input.received(2);
        input.enlarge(2 * INPUT_BYTES);
        assert_eq!(input.space(usize::MAX).len(), 2 * INPUT_BYTES - 5);
        assert_eq!(input.take_slice(5), Some(&b"bcdef"[..]));
    }
}
