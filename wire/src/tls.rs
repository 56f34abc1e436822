//! The little that a node reads of TLS by itself: whether a connection begins with a handshake, and the names, times
//! and kind of a certificate (RFC 5280). Never: verifies anything. The TLS library does, and keeps these to itself.

/// The first bytes of a client that speaks TLS. No plain protocol of ours begins like that.
pub const HANDSHAKE: [u8; 2] = [0x16, 0x03];

const BOOLEAN: u8 = 0x01;
const OCTETS: u8 = 0x04;
const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
/// UTF8String, PrintableString and IA5String.
const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const P521: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x23];

/// The attributes that RFC 4514 gives a short name, and then those with OpenSSL's, by object identifier.
const ATTRIBUTES: [(&[u8], &str); 17] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1], "emailAddress"),
    (&[0x55, 4, 4], "SN"),
    (&[0x55, 4, 5], "serialNumber"),
    (&[0x55, 4, 12], "title"),
    (&[0x55, 4, 15], "businessCategory"),
    (&[0x55, 4, 17], "postalCode"),
    (&[0x55, 4, 42], "GN"),
    (&[0x55, 4, 97], "organizationIdentifier"),
];

/// The parts of an X.509 certificate that say who holds it, and how long.
pub struct Certificate<'a> {
    /// The start and the end of its validity, as `YYYYMMDDHHMMSSZ`.
    pub not_before: String,
    pub not_after: String,
    pub is_version_1: bool,
    issuer: &'a [u8],
    subject: &'a [u8],
    public_key: &'a [u8],
    extensions: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// `None` if `der` is no certificate.
    #[must_use]
    pub fn read(der: &'a [u8]) -> Option<Self> {
        let mut fields = Der(Der(Der(der).expect(SEQUENCE)?).expect(SEQUENCE)?).peekable();
        let is_version_1 = fields.next_if(|(tag, _)| *tag == VERSION).is_none();
        // Behind the serial number and the signature's algorithm.
        let (_, issuer) = fields.nth(2)?;
        let mut validity = Der(fields.next()?.1).map(|(tag, value)| time(tag, value));
        let (_, subject) = fields.next()?;
        let (_, public_key) = fields.next()?;
        let extensions = fields.find(|(tag, _)| *tag == EXTENSIONS).and_then(|(_, list)| Der(list).expect(SEQUENCE));

        Some(Self {
            not_before: validity.next()??,
            not_after: validity.next()??,
            is_version_1,
            issuer,
            subject,
            public_key,
            extensions: extensions.unwrap_or_default(),
        })
    }

    /// `info` is a SubjectPublicKeyInfo in DER.
    #[must_use]
    pub fn has_key(&self, info: &[u8]) -> bool {
        Der(info).expect(SEQUENCE) == Some(self.public_key)
    }

    #[must_use]
    pub fn has_p521_key(&self) -> bool {
        Der(self.public_key).expect(SEQUENCE).and_then(|algorithm| Der(algorithm).nth(1)) == Some((OID, P521))
    }

    #[must_use]
    pub fn names_as_issuer(&self, other: &Self) -> bool {
        self.issuer == other.subject
    }

    #[must_use]
    pub fn is_ca(&self) -> bool {
        self.extension(BASIC_CONSTRAINTS).and_then(|mut fields| fields.expect(BOOLEAN)).is_some_and(|is| is != [0])
    }

    /// The common name, if the subject has exactly one.
    #[must_use]
    pub fn common_name(&self) -> Option<&'a str> {
        let attributes = Der(self.subject).flat_map(|(_, part)| Der(part)).map(|(_, attribute)| attribute);
        let mut common = attributes.filter(|attribute| short_name(attribute) == Some("CN"));
        let name = common.next().and_then(attribute_value);
        name.filter(|_| common.next().is_none())
    }

    /// The whole subject as RFC 4514 writes it, such as `CN=ann,O=Shop`. `None` if a part has no short name or is no
    /// text: leaving that part out would make two subjects equal.
    #[must_use]
    pub fn subject(&self) -> Option<String> {
        let mut parts = Vec::new();
        for (tag, part) in Der(self.subject) {
            let written =
                |(_, attribute)| Some(format!("{}={}", short_name(attribute)?, escape(attribute_value(attribute)?)));
            let attributes: Vec<String> = Der(part).map(written).collect::<Option<_>>().filter(|_| tag == SET)?;
            parts.push(attributes.join("+"));
        }
        parts.reverse();
        Some(parts.join(","))
    }

    /// The first DNS name among the subject's alternative names.
    #[must_use]
    pub fn dns_name(&self) -> Option<&'a str> {
        let (_, name) = self.extension(ALTERNATIVE_NAMES)?.find(|(tag, _)| *tag == DNS_NAME)?;
        text(name)
    }

    /// The values of an extension that is a sequence.
    fn extension(&self, oid: &[u8]) -> Option<Der<'a>> {
        let mut extensions = Der(self.extensions).map(|(_, extension)| Der(extension));
        let mut extension = extensions.find_map(|mut fields| (fields.expect(OID)? == oid).then_some(fields))?;
        let (_, value) = extension.find(|(tag, _)| *tag == OCTETS)?;
        Der(value).expect(SEQUENCE).map(Der)
    }
}

fn time(tag: u8, value: &[u8]) -> Option<String> {
    match tag {
        UTC_TIME => Some(format!("{}{}", if value < b"50".as_slice() { 20 } else { 19 }, text(value)?)),
        GENERALIZED_TIME => text(value).map(str::to_owned),
        _ => None,
    }
}

fn short_name(attribute: &[u8]) -> Option<&'static str> {
    let oid = Der(attribute).expect(OID)?;
    ATTRIBUTES.iter().find(|(known, _)| *known == oid).map(|(_, name)| *name)
}

fn attribute_value(attribute: &[u8]) -> Option<&str> {
    let (_, value) = Der(attribute).nth(1).filter(|(tag, _)| TEXTS.contains(tag))?;
    text(value)
}

fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for (at, letter) in value.char_indices() {
        let is_at_edge = (at == 0 && matches!(letter, ' ' | '#')) || (at + 1 == value.len() && letter == ' ');
        if is_at_edge || "\"+,;<>\\".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

fn text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok()
}

/// Values in DER, one behind the other, each as its tag and its content. Ends at the first that is cut off.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }
}

impl<'a> Iterator for Der<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (tag, length, rest) = match *self.0 {
            [tag, length @ 0..=0x7f, ref rest @ ..] | [tag, 0x81, length, ref rest @ ..] => (tag, length.into(), rest),
            [tag, 0x82, high, low, ref rest @ ..] => (tag, u16::from_be_bytes([high, low]), rest),
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length.into())?;
        self.0 = rest;
        Some((tag, content))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check_seed;

    fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, 0x82][..], &u16::try_from(content.len()).unwrap().to_be_bytes(), &content].concat()
    }

    /// A certificate of `subject`, whose attributes are given by the last number of their identifiers.
    fn certificate(seed: &str, subject: &[(u8, &str)]) -> Vec<u8> {
        let part = |(kind, value): &(u8, &str)| {
            der(SET, &[&der(SEQUENCE, &[&der(OID, &[&[0x55, 4, *kind]]), &der(TEXTS[0], &[value.as_bytes()])])])
        };
        let subject = der(SEQUENCE, &[&subject.iter().flat_map(part).collect::<Vec<_>>()]);
        let validity = der(SEQUENCE, &[&der(UTC_TIME, &[b"260101000000Z"]), &der(UTC_TIME, &[b"270203040506Z"])]);
        let names = der(SEQUENCE, &[&der(0x87, &[&[10, 0, 0, 1]]), &der(DNS_NAME, &[b"ann.example"])]);
        let extension = der(SEQUENCE, &[&der(OID, &[ALTERNATIVE_NAMES]), &der(OCTETS, &[&names])]);
        let extensions = der(EXTENSIONS, &[&der(SEQUENCE, &[&extension])]);
        let other = der(SEQUENCE, &[]);
        let fields: [&[u8]; 8] = [&der(VERSION, &[]), &other, &other, &other, &validity, &subject, &other, &extensions];

        let certificate = der(SEQUENCE, &[&der(SEQUENCE, &fields)]);
        check_seed("tls", seed, &certificate);
        certificate
    }

    #[test]
    fn a_certificate_gives_its_names_and_its_end() {
        let der = certificate("ann", &[(10, "Shop"), (3, "ann")]);
        let read = Certificate::read(&der).unwrap();
        assert_eq!(read.not_after, "20270203040506Z");
        assert_eq!((read.common_name(), read.dns_name()), (Some("ann"), Some("ann.example")));
        assert_eq!(read.subject().as_deref(), Some("CN=ann,O=Shop"));
    }

    #[test]
    fn doubled_reordered_escaped_and_unknown_parts_make_other_names() {
        let names = |seed, subject| {
            let der = certificate(seed, subject);
            let read = Certificate::read(&der).unwrap();
            (read.common_name().map(str::to_owned), read.subject())
        };
        let some = |name: &str| Some(name.to_owned());
        assert_eq!(names("doubled", &[(3, "bob"), (3, "ann")]), (None, some("CN=ann,CN=bob")));
        assert_eq!(names("reordered", &[(3, "ann"), (10, "Shop")]), (some("ann"), some("O=Shop,CN=ann")));
        assert_eq!(names("escaped", &[(3, "ann,O=Shop")]), (some("ann,O=Shop"), some("CN=ann\\,O=Shop")));
        assert_eq!(names("unknown", &[(99, "7"), (3, "ann")]), (some("ann"), None));
    }
}
