//! The four messages of SCRAM, from both sides. As in Kafka, names are not normalized and no channel is bound.
//! The server goes from [`Greeting`] to [`Challenge`], the client from [`Client`] to [`Answer`].

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::hash::{client_key, is_same, xor};
use super::{Error, Hash, Keys, Salting};

/// The rounds of salting that Kafka allows. A client rejects others too, since a server could make it work for hours.
pub const ITERATIONS: std::ops::RangeInclusive<u32> = 4_096..=16_384;

/// The client's first message.
pub struct Greeting {
    pub name: String,
    /// The part before the name, which the last message repeats.
    header: String,
    /// The rest, which the proofs cover.
    bare: String,
    nonce: String,
}

impl Greeting {
    /// # Errors
    /// `Malformed`, `OtherIdentity` or `Unsupported`.
    pub fn read(message: &[u8]) -> Result<Self, Error> {
        let message = text(message)?;
        let (binding, rest) = message.split_once(',').ok_or(Error::Malformed)?;
        let (identity, bare) = rest.split_once(',').ok_or(Error::Malformed)?;
        // With `y` a client says that it could bind the channel, and takes the server for unable to.
        if !matches!(binding, "n" | "y") || bare.starts_with("m=") {
            return Err(Error::Unsupported);
        }

        let mut attributes = bare.split(',');
        let name = unescape(value("n=", attributes.next())?)?;
        let nonce = value("r=", attributes.next())?.to_owned();
        if attributes.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(Error::Unsupported);
        }
        if !identity.is_empty() && unescape(value("a=", Some(identity))?)? != name {
            return Err(Error::OtherIdentity);
        }
        Ok(Self { name, header: format!("{binding},{identity},"), bare: bare.to_owned(), nonce })
    }

    /// `nonce` must be random, printable and without commas.
    #[must_use]
    pub fn challenge(self, nonce: &str, salt: &[u8], iterations: u32) -> Challenge {
        let nonce = format!("{}{nonce}", self.nonce);
        let message = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        Challenge { message, greeting: self, nonce }
    }
}

/// The server's first message, and what the server needs to check the answer.
pub struct Challenge {
    pub message: String,
    pub greeting: Greeting,
    nonce: String,
}

impl Challenge {
    /// Checks the client's last message, and returns the server's last.
    ///
    /// # Errors
    /// `Malformed`, `Nonce` or `Proof`.
    pub fn check(&self, hash: Hash, keys: &Keys, answer: &[u8]) -> Result<String, Error> {
        let (unproven, proof) = text(answer)?.rsplit_once(',').ok_or(Error::Malformed)?;
        let mut attributes = unproven.split(',');
        if decode(value("c=", attributes.next())?)? != self.greeting.header.as_bytes() {
            return Err(Error::Malformed);
        }
        // Before 2.6.1, librdkafka writes its own nonce once more in front.
        let nonce = value("r=", attributes.next())?;
        if nonce != self.nonce && nonce.strip_prefix(&self.greeting.nonce) != Some(&self.nonce) {
            return Err(Error::Nonce);
        }

        let covered = format!("{},{},{unproven}", self.greeting.bare, self.message);
        let mut client_key = decode(value("p=", Some(proof))?)?;
        xor(&mut client_key, &hash.hmac(&keys.stored, covered.as_bytes()));
        if !is_same(&hash.digest(&client_key), &keys.stored) {
            return Err(Error::Proof);
        }
        Ok(server_proof(hash, keys, &covered))
    }
}

/// A client that has its first message.
pub struct Client {
    pub message: String,
    nonce: String,
}

/// The client's last message, and the one with which a server that knows the password ends.
pub struct Answer {
    pub message: String,
    pub expected: String,
}

const CLIENT_HEADER: &str = "n,,";

impl Client {
    /// `nonce` must be random, printable and without commas.
    #[must_use]
    pub fn new(name: &str, nonce: &str) -> Self {
        let name = name.replace('=', "=3D").replace(',', "=2C");
        Self { message: format!("{CLIENT_HEADER}n={name},r={nonce}"), nonce: nonce.to_owned() }
    }

    /// # Errors
    /// `Malformed` or `Nonce`.
    pub fn answer(&self, hash: Hash, password: &[u8], challenge: &[u8]) -> Result<Answer, Error> {
        let challenge = text(challenge)?;
        let mut attributes = challenge.split(',');
        let nonce = value("r=", attributes.next())?;
        let salt = decode(value("s=", attributes.next())?)?;
        let iterations = value("i=", attributes.next())?.parse().ok().filter(|count| ITERATIONS.contains(count));
        let iterations = iterations.ok_or(Error::Malformed)?;
        if !nonce.starts_with(&self.nonce) {
            return Err(Error::Nonce);
        }

        let salted = Salting::new(hash, password, &salt, iterations).finish();
        let keys = Keys::of(hash, &salted);
        let unproven = format!("c={},r={nonce}", STANDARD.encode(CLIENT_HEADER));
        let covered = format!("{},{challenge},{unproven}", &self.message[CLIENT_HEADER.len()..]);
        let mut proof = client_key(hash, &salted);
        xor(&mut proof, &hash.hmac(&keys.stored, covered.as_bytes()));

        let message = format!("{unproven},p={}", STANDARD.encode(proof));
        Ok(Answer { message, expected: server_proof(hash, &keys, &covered) })
    }
}

fn server_proof(hash: Hash, keys: &Keys, covered: &str) -> String {
    format!("v={}", STANDARD.encode(hash.hmac(&keys.server, covered.as_bytes())))
}

fn text(message: &[u8]) -> Result<&str, Error> {
    str::from_utf8(message).map_err(|_| Error::Malformed)
}

fn value<'a>(key: &str, attribute: Option<&'a str>) -> Result<&'a str, Error> {
    let value = attribute.and_then(|attribute| attribute.strip_prefix(key));
    value.filter(|value| !value.is_empty()).ok_or(Error::Malformed)
}

fn decode(base64: &str) -> Result<Vec<u8>, Error> {
    STANDARD.decode(base64).map_err(|_| Error::Malformed)
}

/// In a name, `=2C` is a comma and `=3D` an equals sign.
fn unescape(escaped: &str) -> Result<String, Error> {
    let mut parts = escaped.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_at_checked(2) {
            Some(("2C", rest)) => name.extend([",", rest]),
            Some(("3D", rest)) => name.extend(["=", rest]),
            _ => return Err(Error::Malformed),
        }
    }
    Ok(name)
}
