//! The content header, which comes between a method and its body: the body's size and the properties.
//! Invariant: [`RawProperties`] are well formed, and are sent on byte for byte unless the caller rewrites them.

use bytes::{Bytes, BytesMut};

use super::field::{Argument, Reader, ShortStr, Writer};
use super::{Error, Result, Table, method};

/// A content header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentHeader {
    /// The size of the whole body, over all its frames.
    pub body_bytes: u64,
    pub properties: RawProperties,
}

impl ContentHeader {
    /// Reads the payload of a header frame.
    ///
    /// # Errors
    /// [`Error::Malformed`], and [`Error::Unexpected`] for a class other than basic: no other has content.
    pub fn decode(payload: Bytes) -> Result<Self> {
        let mut from = Reader::new(payload);
        if u16::read(&mut from, "content class")? != method::basic::CLASS {
            return Err(Error::Unexpected("content header for a class other than basic"));
        }
        u16::read(&mut from, "weight")?;
        let body_bytes = u64::read(&mut from, "body size")?;
        Ok(Self { body_bytes, properties: RawProperties::from_bytes(from.rest())? })
    }

    pub(crate) fn write(&self, to: &mut Writer<'_>) {
        method::basic::CLASS.write(to);
        0u16.write(to);
        self.body_bytes.write(to);
        to.put(&self.properties.0);
    }
}

/// Encoded properties: the flags, then the properties that are set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawProperties(Bytes);

/// No properties.
impl Default for RawProperties {
    fn default() -> Self {
        Self(Bytes::from_static(&[0, 0]))
    }
}

impl RawProperties {
    /// Validates and wraps encoded properties, such as stored [`RawProperties::as_bytes`].
    ///
    /// # Errors
    /// [`super::Error::Malformed`].
    pub fn from_bytes(bytes: Bytes) -> Result<Self> {
        Properties::read(bytes.clone())?;
        Ok(Self(bytes))
    }

    /// Decodes the properties without copying.
    #[must_use]
    pub fn read(&self) -> Properties {
        Properties::read(self.0.clone()).unwrap_or_default()
    }

    #[must_use]
    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Flags come in words of 16; the lowest bit says that another word follows, and basic needs only one.
const KNOWN_FLAGS: u16 = 0xfffc;

macro_rules! properties {
    ($($(#[$meta:meta])* $name:ident: $type:ty = $bit:literal;)*) => {
        /// The decoded properties of a message.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct Properties {
            $($(#[$meta])* pub $name: Option<$type>,)*
        }

        impl Properties {
            fn read(bytes: Bytes) -> Result<Self> {
                let mut from = Reader::new(bytes);
                let flags = u16::read(&mut from, "property flags")?;
                if flags & !KNOWN_FLAGS != 0 {
                    return Err(from.malformed("property flags", "unknown flag"));
                }
                let properties = Self {
                    $($name: if flags & 1 << $bit == 0 { None } else {
                        Some(Argument::read(&mut from, stringify!($name))?)
                    },)*
                };
                from.finish("properties")?;
                Ok(properties)
            }

            /// Encodes the properties.
            #[must_use]
            pub fn to_raw(&self) -> RawProperties {
                let mut out = BytesMut::new();
                let mut to = Writer::new(&mut out);
                let flags = 0u16 $(| u16::from(self.$name.is_some()) << $bit)*;
                flags.write(&mut to);
                $(if let Some(property) = &self.$name {
                    property.write(&mut to);
                })*
                RawProperties(out.freeze())
            }

            #[cfg(test)]
            pub(crate) fn sample(random: &mut crate::bound::generate::Random) -> Self {
                use super::tests::sample::Sample;
                Self { $($name: (random.below(2) == 0).then(|| Sample::sample(random)),)* }
            }
        }
    };
}

properties! {
    /// MIME type.
    content_type: ShortStr = 15;
    /// MIME encoding.
    content_encoding: ShortStr = 14;
    /// The application's headers. A headers exchange routes by them.
    headers: Table = 13;
    /// 2 is persistent.
    delivery_mode: u8 = 12;
    /// 0 to 255.
    priority: u8 = 11;
    /// Which request this answers.
    correlation_id: ShortStr = 10;
    /// Where to answer.
    reply_to: ShortStr = 9;
    /// Milliseconds to live, in decimal digits.
    expiration: ShortStr = 8;
    /// The application's id of the message.
    message_id: ShortStr = 7;
    /// Seconds since 1970.
    timestamp: u64 = 6;
    /// The application's kind of message: `type`.
    kind: ShortStr = 5;
    /// Must be the user that publishes.
    user_id: ShortStr = 4;
    /// The publishing application.
    app_id: ShortStr = 3;
    /// Deprecated, but passed on.
    cluster_id: ShortStr = 2;
}
