//! A PEM file (RFC 7468) as editors, shells and `cat` leave it.
//! Invariant: a block that may be a certificate or a key is read, or named in [`Pem::skipped`].
//! Never: quotes the file, which may hold a key.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use wire::tls::Certificate;

use super::Error;

const COPY_AGAIN: &str = "copy the block again; `openssl x509 -in ORIGINAL` prints the complete certificate";
/// The ends of the labels of blocks that tools put beside certificates and keys.
const UNRELATED: [&str; 4] = ["PARAMETERS", "PUBLIC KEY", "REQUEST", "CRL"];

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Pem {
    /// The path, as a command would name it.
    pub name: String,
    /// A sentence for each block that cannot be used.
    pub skipped: Vec<String>,
    /// In DER.
    pub(super) certificates: Vec<Vec<u8>>,
    key: Option<Vec<u8>>,
    has_encrypted_key: bool,
}

struct Block {
    line: usize,
    label: String,
    body: String,
}

impl Pem {
    /// # Errors
    /// `Unreadable`.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let bytes = std::fs::read(path).map_err(|error| Error::Unreadable { path: path.to_owned(), error })?;
        let name = path.display().to_string();
        Ok(Self::parse(&if name.contains(' ') { format!("'{name}'") } else { name }, &bytes))
    }

    pub fn parse(name: &str, bytes: &[u8]) -> Self {
        // Blocks are ASCII. This drops byte order marks and the zeros of UTF-16, also in files joined from several.
        let text: String = bytes.iter().copied().filter(|byte| (1..=127).contains(byte)).map(char::from).collect();
        let mut pem = Self { name: name.to_owned(), ..Self::default() };
        let mut open = None;
        for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\r', '\n'])) {
            // `cat` joins two markers where a file lacks its last line end.
            for part in line.replace("----------BEGIN", "-----\n-----BEGIN").lines() {
                open = pem.take_line(open, number, part.trim());
            }
        }
        if let Some(block) = open {
            pem.skip(block.line, &format!("has no END line: {COPY_AGAIN}"));
        }
        pem
    }

    /// Returns the block that is open after the line.
    fn take_line(&mut self, open: Option<Block>, number: usize, line: &str) -> Option<Block> {
        if let Some(label) = line.strip_prefix("-----BEGIN ") {
            if let Some(block) = open {
                self.skip(block.line, &format!("has no END line: {COPY_AGAIN}"));
            }
            let label = label.trim_end_matches(['-', ' ']).to_owned();
            return Some(Block { line: number, label, body: String::new() });
        }

        match open {
            Some(block) if line.starts_with("-----END ") => self.take_block(&block),
            Some(mut block) => {
                block.body.extend(line.split_whitespace());
                return Some(block);
            }
            None if line.contains("END CERTIFICATE") && !line.starts_with('#') => {
                self.skip(number, &format!("has no BEGIN line: {COPY_AGAIN}"));
            }
            None => {}
        }
        None
    }

    fn take_block(&mut self, block: &Block) {
        let der = STANDARD_NO_PAD.decode(block.body.trim_end_matches('='));
        match block.label.as_str() {
            "CERTIFICATE" | "X509 CERTIFICATE" => match der {
                Ok(der) if Certificate::read(&der).is_some() => self.certificates.push(der),
                _ => self.skip(block.line, &format!("is not a complete certificate: {COPY_AGAIN}")),
            },
            label if label == "ENCRYPTED PRIVATE KEY" || block.body.starts_with("Proc-Type:4,ENCRYPTED") => {
                self.has_encrypted_key = true;
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => match der {
                Ok(der) => self.key = self.key.take().or(Some(der)),
                Err(_) => {
                    self.skip(
                        block.line,
                        "is not a complete key: copy the block again; `openssl pkey -in ORIGINAL` prints the key",
                    );
                }
            },
            "PKCS7" => {
                let name = &self.name;
                let why = format!("is PKCS #7: `openssl pkcs7 -print_certs -in {name}` converts it");
                self.skip(block.line, &why);
            }
            label if UNRELATED.iter().any(|end| label.ends_with(end)) => {}
            _ => self.skip(block.line, "has an unknown label: `openssl x509` converts a TRUSTED CERTIFICATE"),
        }
    }

    fn skip(&mut self, line: usize, why: &str) {
        self.skipped.push(format!("{}, line {line}: ignored a PEM block that {why}", self.name));
    }

    /// At least one certificate, in DER.
    ///
    /// # Errors
    /// `NoCertificate`, or what was skipped in a file without any.
    pub fn ders(&self) -> Result<&[Vec<u8>], Error> {
        match (self.certificates.is_empty(), self.skipped.first()) {
            (false, _) => Ok(&self.certificates),
            (true, Some(why)) => Err(Error::Broken(why.clone())),
            (true, None) => Err(Error::NoCertificate(self.name.clone())),
        }
    }

    pub fn certificates(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.certificates.iter().filter_map(|der| Certificate::read(der))
    }

    /// The first private key, in DER.
    ///
    /// # Errors
    /// `EncryptedKey`, `NoKey`, or what was skipped in a file without a key.
    pub fn key(&self) -> Result<&[u8], Error> {
        match &self.key {
            Some(key) => Ok(key),
            None if self.has_encrypted_key => Err(Error::EncryptedKey(self.name.clone())),
            None => Err(self.skipped.first().cloned().map_or_else(|| Error::NoKey(self.name.clone()), Error::Broken)),
        }
    }
}
