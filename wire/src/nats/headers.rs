//! Blocks of headers: a line with the version and perhaps a status, a line for each header, and an empty line.

const VERSION: &[u8] = b"NATS/1.0";

/// Clients fail on a block that does not begin and end like this.
pub(super) fn is_block(block: &[u8]) -> bool {
    block.starts_with(VERSION) && block.ends_with(b"\r\n\r\n")
}

/// The names and values of a block, without the blanks around them. Lines without a colon are left out.
pub fn fields(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    block.split(|byte| *byte == b'\n').skip(1).filter_map(|line| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((name.trim_ascii(), value[1..].trim_ascii()))
    })
}

/// The lines of a block after its first, for [`Headers::with_line`]. Each is split at its first colon, and loses only
/// one space after that colon. A line without a colon has no value.
pub fn lines(block: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let all = block.strip_suffix(b"\r\n").unwrap_or_default();
    all.split_inclusive(|byte| *byte == b'\n').skip(1).map(|line| {
        let line = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(line);
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { return (line, None) };
        let value = &line[colon + 1..];
        (&line[..colon], Some(value.strip_prefix(b" ").unwrap_or(value)))
    })
}

fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_graphic() && *byte != b':')
}

/// Builds a block.
#[derive(Clone, Debug, Default)]
pub struct Headers(Vec<u8>);

impl Headers {
    /// A block with a status, such as `404 No Messages`.
    #[must_use]
    pub fn status(status: &str) -> Self {
        let mut block = Self([VERSION, b" "].concat());
        block.line(status.as_bytes());
        block
    }

    /// Whether a line can hold this header.
    #[must_use]
    pub fn can_carry(name: &[u8], value: &[u8]) -> bool {
        is_name(name) && !value.contains(&b'\r') && !value.contains(&b'\n')
    }

    /// Adds a header, unless no line can have its name. Line breaks in the value become blanks.
    #[must_use]
    pub fn with(mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let name = name.as_ref();
        if !is_name(name) {
            return self;
        }
        if self.0.is_empty() {
            self.line(VERSION);
        }
        self.0.extend_from_slice(name);
        self.0.extend_from_slice(b": ");
        self.line(value.as_ref());
        self
    }

    /// Adds one of the [`lines`] that a NATS client has published, whatever its name. Some clients fail at an unusual
    /// line, so other text must go through [`Self::with`]. A line feed becomes a blank.
    #[must_use]
    pub fn with_line(mut self, name: &[u8], value: Option<&[u8]>) -> Self {
        if self.0.is_empty() {
            self.line(VERSION);
        }
        let separator: &[u8] = if value.is_some() { b": " } else { b"" };
        for part in [name, separator, value.unwrap_or_default()] {
            self.0.extend(part.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }));
        }
        self.0.extend_from_slice(b"\r\n");
        self
    }

    fn line(&mut self, text: &[u8]) {
        self.0.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.0.extend_from_slice(b"\r\n");
    }

    /// Empty without a status and without headers.
    #[must_use]
    pub fn build(mut self) -> Vec<u8> {
        if !self.0.is_empty() {
            self.line(b"");
        }
        self.0
    }
}
