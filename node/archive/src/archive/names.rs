//! The names of what an archive stores. They say enough that listing and choosing points reads no object.
//! Invariants: a name counts as ours only if this file would write it so; no stored text is ever used as a name.

use std::fmt;

use jiff::Timestamp;

/// The directory of a generation: `CLUSTER/NUMBER-ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GenerationName {
    pub cluster_id: String,
    /// That of its first point, and above all that the cluster's archive had when the generation began.
    pub number: u64,
    pub(super) id: u64,
}

/// `GENERATION/NUMBER-TIME-ID-PARENT.point`, or `.partial.point`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PointName {
    pub generation: GenerationName,
    /// One more than that of its parent. Two archivers may give the same number.
    pub number: u64,
    /// The moment that the point shows, in milliseconds since 1970.
    pub time_ms: i64,
    pub is_partial: bool,
    /// Random, and never 0.
    pub(super) id: u64,
    /// The id of the point before this one, or 0.
    pub(super) parent: u64,
}

/// What a name in a listing stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Name {
    Point(PointName),
    /// `GENERATION/POINT-NUMBER.pack`, with the id of its point.
    Pack {
        generation: GenerationName,
        point: u64,
    },
}

impl GenerationName {
    pub(super) fn pack(&self, point: u64, number: usize) -> String {
        format!("{self}/{point:016x}-{number}.pack")
    }
}

impl PointName {
    pub fn time(&self) -> Timestamp {
        Timestamp::from_millisecond(self.time_ms).unwrap_or_default()
    }

    /// Whether `child` builds directly on this point.
    pub fn is_parent_of(&self, child: &Self) -> bool {
        self.id == child.parent && self.number + 1 == child.number
    }

    fn parse(generation: GenerationName, stem: &str) -> Option<Self> {
        let mut fields = stem.trim_end_matches(".partial").split('-');
        let name = Self {
            generation,
            number: decimal(fields.next()?)?,
            time_ms: fields.next()?.parse::<Timestamp>().ok()?.as_millisecond(),
            is_partial: stem.ends_with(".partial"),
            id: hexadecimal(fields.next()?)?,
            parent: hexadecimal(fields.next()?)?,
        };
        (name.id != 0).then_some(name)
    }
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (cluster, rest) = text.split_once('/')?;
        let (directory, file) = rest.split_once('/')?;
        let (number, id) = directory.split_once('-')?;
        let generation =
            GenerationName { cluster_id: unescape(cluster)?, number: decimal(number)?, id: hexadecimal(id)? };

        if let Some(stem) = file.strip_suffix(".point") {
            return PointName::parse(generation, stem).filter(|name| name.to_string() == text).map(Self::Point);
        }
        let (point, number) = file.strip_suffix(".pack")?.split_once('-')?;
        let point = hexadecimal(point)?;
        (generation.pack(point, number.parse().ok()?) == text).then_some(Self::Pack { generation, point })
    }

    pub(super) fn generation(&self) -> &GenerationName {
        match self {
            Self::Point(PointName { generation, .. }) | Self::Pack { generation, .. } => generation,
        }
    }

    /// The id of the point that the object belongs to.
    pub(super) fn point(&self) -> u64 {
        match self {
            Self::Point(PointName { id, .. }) | Self::Pack { point: id, .. } => *id,
        }
    }
}

impl fmt::Display for GenerationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:010}-{:016x}", escape(&self.cluster_id), self.number, self.id)
    }
}

impl fmt::Display for PointName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, number, id, parent, .. } = self;
        let time = format!("{:.3}", self.time()).replace(['-', ':'], "");
        let partial = if self.is_partial { ".partial" } else { "" };
        write!(f, "{generation}/{number:010}-{time}-{id:016x}-{parent:016x}{partial}.point")
    }
}

pub(super) fn random_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// An operator may choose any text as a cluster's id. Unusual bytes become `.` and two digits, which no store changes.
pub(super) fn escape(cluster_id: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let escaped = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!(".{byte:02x}") };
    cluster_id.bytes().map(escaped).collect()
}

fn unescape(directory: &str) -> Option<String> {
    let mut parts = directory.split('.');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, plain) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(plain.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// At most ten digits, so that counting on cannot overflow.
fn decimal(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.len() == 10)
}

fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
