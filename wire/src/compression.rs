//! The compression types of record batches: gzip, snappy (raw and xerial), lz4 frame, zstd.
//! Invariant: output never exceeds the caller's cap, and memory use follows the real output, not the size that the
//! input claims.
//! Never: allocates by a length inside compressed data without checking it against the bytes present.

mod unpacked;

use std::io::{Read, Write};

pub use unpacked::Unpacked;

/// Kafka's compression types; the discriminant is the value of the attribute bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(u8)]
pub enum Compression {
    #[default]
    None = 0,
    /// RFC 1952, also several members in a row.
    Gzip = 1,
    /// Snappy: written in xerial's framing as Java does, read in both forms.
    Snappy = 2,
    /// LZ4 frame format.
    Lz4 = 3,
    /// RFC 8878, with windows up to 128 MiB.
    Zstd = 4,
}

/// Why compressed bytes cannot be read, or bytes cannot be compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// The decompressed bytes would pass the caller's cap.
    #[error("decompressed size exceeds the limit of {max} bytes")]
    TooLarge { max: usize },
    /// Not valid data of this compression.
    #[error("corrupt {} data", .codec.name())]
    Corrupt { codec: Compression },
}

type Result<T> = std::result::Result<T, CompressionError>;

/// In front of xerial-framed snappy: magic, version 1, compatible with 1.
const XERIAL_HEADER: [u8; 16] = *b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01";
/// Block size of xerial's writer.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;
/// A snappy copy of 3 bytes yields 64 at most, so no honest block expands by more than this.
const SNAPPY_EXPANSION_MAX: usize = 22;
/// 128 MiB, the window of zstd's level 22, which Kafka's producers may choose. The decoder touches only as much of the
/// window as it outputs.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
const ZSTD_LEVEL: i32 = 3;

impl Compression {
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// From the low three bits of a batch's attributes.
    #[must_use]
    pub const fn from_attributes(attributes: i16) -> Option<Self> {
        match attributes & 7 {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }

    /// As in Kafka's `compression.type`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// From Kafka's `compression.type`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| codec.name() == name)
    }

    /// Compresses, in the form Kafka clients read.
    ///
    /// # Errors
    /// [`CompressionError::Corrupt`] if the encoder fails, which only happens without memory.
    pub fn compress(self, input: &[u8]) -> Result<Vec<u8>> {
        let failed = |_| CompressionError::Corrupt { codec: self };
        match self {
            Self::None => Ok(input.to_vec()),
            Self::Gzip => gzip(input).map_err(failed),
            Self::Snappy => snappy_xerial(input),
            Self::Lz4 => lz4(input).map_err(failed),
            Self::Zstd => zstd::bulk::compress(input, ZSTD_LEVEL).map_err(failed),
        }
    }

    /// Decompresses into at most `max` bytes.
    ///
    /// # Errors
    /// [`CompressionError`].
    pub fn decompress(self, input: &[u8], max: usize) -> Result<Vec<u8>> {
        match self {
            Self::None if input.len() > max => Err(CompressionError::TooLarge { max }),
            Self::None => Ok(input.to_vec()),
            Self::Gzip => self.read_capped(flate2::read::MultiGzDecoder::new(input), max),
            Self::Snappy => unsnappy(input, max),
            Self::Lz4 => self.read_capped(lz4_flex::frame::FrameDecoder::new(input), max),
            Self::Zstd => self.read_capped(self.zstd_reader(input)?, max),
        }
    }

    fn zstd_reader(self, input: &[u8]) -> Result<impl Read + '_> {
        let corrupt = |_| CompressionError::Corrupt { codec: self };
        let mut reader = zstd::stream::read::Decoder::with_buffer(input).map_err(corrupt)?;
        reader.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(corrupt)?;
        Ok(reader)
    }

    /// Decompresses piece by piece, at most `max` bytes in all.
    ///
    /// # Errors
    /// [`CompressionError`], from here or from [`Unpacked`].
    pub fn unpack(self, input: &[u8], max: usize) -> Result<Unpacked<'_>> {
        let reader: Box<dyn Read + '_> = match self {
            Self::None => Box::new(input),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            Self::Snappy => Box::new(unpacked::SnappyReader::new(input, max)?),
            Self::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(input)),
            Self::Zstd => Box::new(self.zstd_reader(input)?),
        };
        Ok(Unpacked::new(self, reader, max))
    }

    fn read_capped(self, reader: impl Read, max: usize) -> Result<Vec<u8>> {
        let mut output = Vec::new();
        let limit = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
        reader.take(limit).read_to_end(&mut output).map_err(|_| CompressionError::Corrupt { codec: self })?;
        if output.len() > max { Err(CompressionError::TooLarge { max }) } else { Ok(output) }
    }
}

fn gzip(input: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut writer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    writer.write_all(input)?;
    writer.finish()
}

fn lz4(input: &[u8]) -> std::io::Result<Vec<u8>> {
    let info = lz4_flex::frame::FrameInfo::new()
        .block_size(lz4_flex::frame::BlockSize::Max64KB)
        .block_mode(lz4_flex::frame::BlockMode::Independent);
    let mut writer = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
    writer.write_all(input)?;
    Ok(writer.finish()?)
}

fn snappy_xerial(input: &[u8]) -> Result<Vec<u8>> {
    let corrupt = CompressionError::Corrupt { codec: Compression::Snappy };
    let mut output = XERIAL_HEADER.to_vec();
    let mut encoder = snap::raw::Encoder::new();
    for block in input.chunks(XERIAL_BLOCK_BYTES) {
        let packed = encoder.compress_vec(block).map_err(|_| corrupt)?;
        let length = u32::try_from(packed.len()).map_err(|_| corrupt)?;
        output.extend_from_slice(&length.to_be_bytes());
        output.extend_from_slice(&packed);
    }
    Ok(output)
}

fn unsnappy(input: &[u8], max: usize) -> Result<Vec<u8>> {
    let mut rest = SnappyBlocks::new(input)?;
    let mut output = Vec::new();
    while let Some(block) = rest.next()? {
        unsnappy_block(block, max, &mut output)?;
    }
    Ok(output)
}

/// The raw blocks of snappy data that are not read yet: one, or as many as xerial's framing has.
enum SnappyBlocks<'a> {
    Raw(Option<&'a [u8]>),
    Framed(&'a [u8]),
}

impl<'a> SnappyBlocks<'a> {
    fn new(input: &'a [u8]) -> Result<Self> {
        if !input.starts_with(&XERIAL_HEADER[..8]) {
            return Ok(Self::Raw(Some(input)));
        }
        let corrupt = CompressionError::Corrupt { codec: Compression::Snappy };
        input.get(XERIAL_HEADER.len()..).map(Self::Framed).ok_or(corrupt)
    }

    fn next(&mut self) -> Result<Option<&'a [u8]>> {
        let corrupt = CompressionError::Corrupt { codec: Compression::Snappy };
        match self {
            Self::Raw(block) => Ok(block.take()),
            Self::Framed([]) => Ok(None),
            Self::Framed(rest) => {
                let (length, after) = rest.split_first_chunk().ok_or(corrupt)?;
                let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| corrupt)?;
                let (block, after) = after.split_at_checked(length).ok_or(corrupt)?;
                *rest = after;
                Ok(Some(block))
            }
        }
    }
}

/// Decompresses one raw block onto `output`, after checking that the block can yield the length that it claims.
fn unsnappy_block(block: &[u8], max: usize, output: &mut Vec<u8>) -> Result<()> {
    let corrupt = CompressionError::Corrupt { codec: Compression::Snappy };
    let claimed = snap::raw::decompress_len(block).map_err(|_| corrupt)?;
    if claimed > max.saturating_sub(output.len()) {
        return Err(CompressionError::TooLarge { max });
    }
    if claimed > block.len().saturating_mul(SNAPPY_EXPANSION_MAX) {
        return Err(corrupt);
    }
    let start = output.len();
    output.resize(start + claimed, 0);
    snap::raw::Decoder::new().decompress(block, &mut output[start..]).map_err(|_| corrupt)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        (0..100_000u32).flat_map(|i| (i % 977).to_le_bytes()).collect()
    }

    fn in_pieces(codec: Compression, packed: &[u8], max: usize) -> Result<Vec<u8>> {
        let mut unpacked = codec.unpack(packed, max)?;
        let mut output = Vec::new();
        while unpacked.fill()? {
            output.extend_from_slice(unpacked.piece());
            unpacked.consume(unpacked.piece().len());
        }
        Ok(output)
    }

    #[test]
    fn every_codec_round_trips_and_holds_the_cap() {
        for input in [vec![], vec![7], sample()] {
            for codec in Compression::ALL {
                let packed = codec.compress(&input).unwrap();
                assert_eq!(codec.decompress(&packed, input.len()).unwrap(), input, "{}", codec.name());
                assert_eq!(in_pieces(codec, &packed, input.len()).unwrap(), input, "{}", codec.name());
                if !input.is_empty() {
                    let error = Err(CompressionError::TooLarge { max: input.len() - 1 });
                    let max = input.len() - 1;
                    assert_eq!(codec.decompress(&packed, max), error, "{}", codec.name());
                    assert_eq!(in_pieces(codec, &packed, max), error, "{}", codec.name());
                }
                assert_eq!(Compression::from_attributes(codec as i16), Some(codec));
                assert_eq!(Compression::from_name(codec.name()), Some(codec));
            }
        }
        assert_eq!(Compression::from_attributes(5), None);
    }

    #[test]
    fn raw_snappy_is_read_too() {
        let packed = snap::raw::Encoder::new().compress_vec(&sample()).unwrap();
        assert_eq!(Compression::Snappy.decompress(&packed, 1 << 20).unwrap(), sample());
    }

    #[test]
    fn a_claimed_length_is_not_believed() {
        let raw = [0xff, 0xff, 0xff, 0xff, 0x0f, 0];
        let corrupt = CompressionError::Corrupt { codec: Compression::Snappy };
        assert_eq!(Compression::Snappy.decompress(&raw, usize::MAX).unwrap_err(), corrupt);
        let framed = [&XERIAL_HEADER[..], &[0xff; 8]].concat();
        assert_eq!(Compression::Snappy.decompress(&framed, 1 << 20).unwrap_err(), corrupt);
        // A zstd frame that claims a window of 256 MiB.
        let zstd = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0x90, 0x01, 0x00, 0x00];
        let corrupt = CompressionError::Corrupt { codec: Compression::Zstd };
        assert_eq!(Compression::Zstd.decompress(&zstd, 1 << 20).unwrap_err(), corrupt);
    }

    /// zstd's levels 20 to 22 use this window when the input size is unknown.
    #[test]
    fn the_widest_window_of_a_producer_is_read() {
        let mut writer = zstd::stream::Encoder::new(Vec::new(), 1).unwrap();
        writer.window_log(ZSTD_WINDOW_LOG_MAX).unwrap();
        writer.write_all(&sample()).unwrap();
        let packed = writer.finish().unwrap();
        assert_eq!(Compression::Zstd.decompress(&packed, 1 << 20).unwrap(), sample());
        assert_eq!(in_pieces(Compression::Zstd, &packed, 1 << 20).unwrap(), sample());
    }

    #[test]
    fn truncated_data_is_an_error() {
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let packed = codec.compress(&sample()).unwrap();
            let half = &packed[..packed.len() / 2];
            let corrupt = Err(CompressionError::Corrupt { codec });
            assert_eq!(codec.decompress(half, 1 << 20), corrupt, "{}", codec.name());
            assert_eq!(in_pieces(codec, half, 1 << 20), corrupt, "{}", codec.name());
        }
    }
}
