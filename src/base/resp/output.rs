//! A client's output buffer. Replies are appended to a growable buffer, the *tail*. It is preceded
//! by a queue of *sealed* chunks, which are immutable and can be shared between clients.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::alloc::fitted_capacity;
use crate::io::net::SendQueue;
use crate::limits::{REPLY_CHUNK_BYTES, REPLY_MIN_BYTES};

/// A queue of reply bytes. `seal_if_full` seals the tail between two commands. `push_shared` also
/// seals it in the middle of a reply that has a long string.
#[derive(Debug, Default)]
pub struct Output {
    sealed: VecDeque<Bytes>,
    sealed_bytes: usize,
    tail: Vec<u8>,
    /// The capacity that a new tail gets. The cron adapts it to the client's traffic.
    tail_room: usize,
    /// Length of the tail at the last call of `seal_if_full`. 0 after the tail was emptied.
    tail_seen: usize,
    /// How many bytes of the first chunk were already sent. Without chunks, this refers to the
    /// tail.
    sent: usize,
}

impl Output {
    /// Returns the number of bytes that wait to be sent.
    #[inline]
    pub fn pending(&self) -> usize {
        self.sealed_bytes + self.tail.len() - self.sent
    }

    /// Returns the length of all chunks and of the tail. It grows by the size of each reply.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.sealed_bytes + self.tail.len()
    }

    /// Returns the heap memory in use, in bytes. A chunk that was partly sent counts in full.
    pub fn heap_bytes(&self) -> usize {
        self.sealed_bytes + self.tail.capacity()
    }

    /// Returns the total length of the sealed chunks in bytes (`omem` of CLIENT LIST).
    pub fn sealed_bytes(&self) -> usize {
        self.sealed_bytes
    }

    /// Returns the number of sealed chunks (`oll` of CLIENT LIST).
    pub fn chunks(&self) -> usize {
        self.sealed.len()
    }

    /// Returns the tail, where replies are appended.
    #[inline]
    pub fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Returns the length (`obl` of CLIENT LIST) and the capacity (`rbs`) of the tail.
    pub fn tail_size(&self) -> (usize, usize) {
        (self.tail.len(), self.tail.capacity())
    }

    /// Queues a chunk after all bytes written so far. Other clients may share the chunk.
    pub fn push_shared(&mut self, chunk: Bytes) {
        self.seal(self.tail_room);
        self.sealed_bytes += chunk.len();
        self.sealed.push_back(chunk);
    }

    /// Moves all bytes of `other` to the end of this output. None of them may have been sent yet.
    pub fn take_all(&mut self, other: &mut Output) {
        for chunk in other.sealed.drain(..) {
            self.push_shared(chunk);
        }
        self.append(&other.tail);
        other.reset();
    }

    /// Appends bytes that are not a reply of the running command, for example messages. A non-empty
    /// tail is sealed before it would grow beyond the size of a chunk.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        if self.tail.len() + bytes.len() > self.tail.capacity() {
            self.make_room(bytes.len());
        }
        self.tail.extend_from_slice(bytes);
    }

    /// Prepares for appending `bytes`: seals the tail if it would exceed a chunk, or else grows it.
    #[cold]
    fn make_room(&mut self, bytes: usize) {
        self.ensure_tail();
        let wanted = self.tail.len() + bytes;
        if wanted > REPLY_CHUNK_BYTES && !self.tail.is_empty() {
            self.seal(REPLY_CHUNK_BYTES);
        } else if wanted > self.tail.capacity() {
            let doubled = (2 * self.tail.capacity()).min(REPLY_CHUNK_BYTES);
            self.tail.reserve_exact(doubled.max(wanted) - self.tail.len());
        }
    }

    /// Call this after each command. Seals the tail if it is as long as a chunk. A quarter of that
    /// length is enough if the tail has no room for another reply like the last one. The new tail
    /// then has the capacity of a chunk, because this client gets long replies.
    #[inline]
    pub fn seal_if_full(&mut self) {
        let len = self.tail.len();
        let grown = len.saturating_sub(std::mem::replace(&mut self.tail_seen, len));
        let is_full = len + grown > self.tail.capacity() && len >= REPLY_CHUNK_BYTES / 4;
        if len >= REPLY_CHUNK_BYTES || is_full {
            self.seal(REPLY_CHUNK_BYTES);
        }
    }

    /// Moves the tail to the sealed chunks and creates a new tail with this capacity.
    fn seal(&mut self, room: usize) {
        if !self.tail.is_empty() {
            let mut full = std::mem::replace(&mut self.tail, Vec::with_capacity(room));
            if full.capacity() - full.len() > full.len() / 2 {
                full.shrink_to_fit();
            }
            self.tail_seen = 0;
            self.sealed_bytes += full.len();
            self.sealed.push_back(Bytes::from(full));
        }
    }

    /// Iterates over the chunks that are not completely sent. The first chunk may begin with bytes
    /// that were sent.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.sealed.iter().map(|chunk| &chunk[..]).chain(std::iter::once(&self.tail[..]))
    }

    /// Returns item number `index` of [`Output::iter`].
    #[inline]
    pub fn chunk(&self, index: usize) -> Option<&[u8]> {
        match self.sealed.get(index) {
            Some(chunk) => Some(chunk),
            None => (index == self.sealed.len()).then_some(&self.tail),
        }
    }

    /// Fills `out` with the bytes to send next, one slice per chunk. Returns the number of filled
    /// slices.
    pub fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        let mut skip = self.sent;
        let mut filled = 0;
        for (slot, chunk) in out.iter_mut().zip(self.iter()) {
            *slot = &chunk[skip..];
            skip = 0;
            filled += 1;
        }
        filled
    }

    /// Removes the first `n` waiting bytes after they were sent.
    pub fn advance(&mut self, n: usize) {
        debug_assert!(n <= self.pending());
        self.sent += n;

        let was_sealed = !self.sealed.is_empty();
        while let Some(front) = self.sealed.front() {
            if self.sent < front.len() {
                return;
            }
            self.sent -= front.len();
            self.sealed_bytes -= front.len();
            self.sealed.pop_front();
        }

        if self.sent == self.tail.len() {
            self.tail.clear();
            self.sent = 0;
            self.tail_seen = 0;
            // The tail may have grown for long replies. Return to the capacity that the cron chose.
            if was_sealed && self.tail.capacity() > self.tail_room {
                self.tail = Vec::with_capacity(self.tail_room);
            }
        }
    }

    /// Keeps only the first `count` waiting bytes.
    pub fn truncate(&mut self, count: usize) {
        self.seal(0);

        // Remove chunks from the end. The part of the last one that must stay becomes the tail.
        while let excess @ 1.. = self.pending().saturating_sub(count) {
            let last = self.sealed.pop_back().expect("the waiting bytes are sealed");
            let kept = &last[..last.len().saturating_sub(excess)];
            self.sealed_bytes -= last.len();
            self.tail.extend_from_slice(kept);
        }
    }

    /// Drops all waiting bytes. Keeps the memory of the tail unless it is larger than a chunk.
    #[inline]
    pub fn reset(&mut self) {
        if self.tail.capacity() > REPLY_CHUNK_BYTES {
            self.clear();
            return;
        }

        self.tail.clear();
        if !self.sealed.is_empty() {
            self.sealed.clear();
        }
        self.sealed_bytes = 0;
        self.sent = 0;
        self.tail_seen = 0;
    }

    /// Drops all waiting bytes and frees their memory.
    pub fn clear(&mut self) {
        *self = Output::default();
    }

    /// Sets the capacity of the tail if the tail is empty. The cron calls this to give busy clients
    /// more memory and idle clients less.
    pub fn resize_tail(&mut self, capacity: usize) {
        if self.tail.is_empty() {
            self.tail_room = capacity;
            self.tail = Vec::with_capacity(capacity);
        }
    }

    /// Releases the excess capacity that the chunk queue retains after a long backlog.
    pub fn fit_queue(&mut self) {
        self.sealed.shrink_to(fitted_capacity(self.sealed.len(), self.sealed.capacity()));
    }

    /// If the tail has no capacity, allocates at least `REPLY_MIN_BYTES`.
    #[inline]
    pub fn ensure_tail(&mut self) {
        if self.tail.capacity() == 0 {
            self.tail_room = self.tail_room.max(REPLY_MIN_BYTES);
            self.tail.reserve_exact(self.tail_room);
        }
    }
}

impl SendQueue for Output {
    fn is_sent(&self) -> bool {
        self.pending() == 0
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        Output::slices(self, out)
    }

    fn advance(&mut self, count: usize) {
        Output::advance(self, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_waiting_bytes_fill_chunks_that_never_grow() {
        let mut output = Output::default();
        let message: Vec<u8> = (0..100).collect();
        for _ in 0..1000 {
            output.append(&message);
        }
        output.append(&message.repeat(1000));
        output.append(b"end");
        assert_eq!(output.pending(), 200_003);
        let full = REPLY_CHUNK_BYTES / message.len() * message.len();
        assert_eq!(output.sealed[0].len(), full);
        let mut sent = Vec::new();
        while output.pending() > 0 {
            let mut slices = [&[][..]; 2];
            output.slices(&mut slices);
            let first = slices[0].to_vec();
            output.advance(first.len());
            sent.extend(first);
        }
        let mut expected = message.repeat(2000);
        expected.extend(b"end");
        assert!(sent == expected);
    }
}
