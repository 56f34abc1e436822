//! Streaming decompression, for callers that read each byte once.
//! Invariants: decompression stops at the cap; memory holds only one piece and the codec's state.

use std::io::{BufRead, BufReader, Read, Take};

use super::{Compression, CompressionError, Result, SnappyBlocks, unsnappy_block};

/// Bytes of a piece at most.
const PIECE_BYTES: usize = 16 << 10;

/// See [`Compression::unpack`].
pub struct Unpacked<'a> {
    codec: Compression,
    max: usize,
    /// Limited to one byte more than the cap, to tell an oversized input from one that just fits.
    reader: BufReader<Take<Box<dyn Read + 'a>>>,
}

impl<'a> Unpacked<'a> {
    pub(super) fn new(codec: Compression, reader: Box<dyn Read + 'a>, max: usize) -> Self {
        let limit = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
        Self { codec, max, reader: BufReader::with_capacity(PIECE_BYTES, reader.take(limit)) }
    }

    /// Decompresses the next piece if the current one is consumed. Returns false at the end of the input.
    ///
    /// # Errors
    /// [`CompressionError`].
    pub fn fill(&mut self) -> Result<bool> {
        let is_there = match self.reader.fill_buf() {
            Ok(piece) => !piece.is_empty(),
            Err(error) => return Err(self.failure(&error)),
        };
        match self.reader.get_ref().limit() {
            0 => Err(CompressionError::TooLarge { max: self.max }),
            _ => Ok(is_there),
        }
    }

    fn failure(&self, error: &std::io::Error) -> CompressionError {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(CompressionError::TooLarge { .. }) => CompressionError::TooLarge { max: self.max },
            _ => CompressionError::Corrupt { codec: self.codec },
        }
    }

    /// The unconsumed part of the current piece.
    #[must_use]
    pub fn piece(&self) -> &[u8] {
        self.reader.buffer()
    }

    /// Advances by `bytes` within the current piece.
    pub fn consume(&mut self, bytes: usize) {
        self.reader.consume(bytes);
    }

    /// Bytes that were decompressed so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let left = usize::try_from(self.reader.get_ref().limit()).unwrap_or(usize::MAX);
        self.max.saturating_add(1).saturating_sub(left)
    }
}

/// Snappy has no stream of its own: one block after the other is decompressed whole.
pub(super) struct SnappyReader<'a> {
    blocks: SnappyBlocks<'a>,
    block: Vec<u8>,
    read: usize,
    left: usize,
}

impl<'a> SnappyReader<'a> {
    pub(super) fn new(input: &'a [u8], max: usize) -> Result<Self> {
        Ok(Self { blocks: SnappyBlocks::new(input)?, block: Vec::new(), read: 0, left: max })
    }
}

impl Read for SnappyReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        while self.read == self.block.len() {
            let Some(block) = self.blocks.next().map_err(std::io::Error::other)? else { return Ok(0) };
            self.block.clear();
            self.read = 0;
            unsnappy_block(block, self.left, &mut self.block).map_err(std::io::Error::other)?;
            self.left -= self.block.len();
        }
        let bytes = (&self.block[self.read..]).read(into)?;
        self.read += bytes;
        Ok(bytes)
    }
}
