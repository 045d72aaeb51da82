//! Private films: a preface with their texts, and then their bytes, encrypted by RFC 8188.
//! `docs/design/private.md` has the format.

mod cipher;
mod fragment;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Read as _, Write};

use nsn_relay::BlobId;
use serde::{Deserialize, Serialize};

use self::cipher::{Cipher, HEADER_LEN, OVERHEAD, RECORD_LEN};
pub use self::fragment::hide_keys;
pub(crate) use self::{cipher::Key, fragment::split_at_key};

/// Length of the preface, and of the plaintext in a record, in bytes.
const PREFACE_LEN: usize = 4096;
const DATA_LEN: u64 = RECORD_LEN as u64 - OVERHEAD;

/// Fills a buffer with the film's bytes at a position.
type ReadFilm<'a> = &'a dyn Fn(u64, &mut [u8]) -> io::Result<()>;

/// What only viewers with the key learn of a film.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Preface {
    #[serde(rename = "type")]
    pub(crate) media_type: String,
    pub(crate) title: String,
    pub(crate) description: String,
}

/// A preface and a film that has been read once.
#[derive(Debug)]
pub(crate) struct Plaintext {
    preface: Vec<u8>,
    len: u64,
    /// The hash of each record: 512 bytes for each MiB.
    hashes: Vec<[u8; 32]>,
}

impl Plaintext {
    pub(crate) fn read(preface: &Preface, film_len: u64, read: ReadFilm<'_>) -> io::Result<Self> {
        let mut preface = serde_json::to_vec(preface)?;
        if preface.len() > PREFACE_LEN {
            return Err(io::Error::other("type, title and description are too long"));
        }
        preface.resize(PREFACE_LEN, b' ');

        let mut plaintext =
            Self { preface, len: PREFACE_LEN as u64 + film_len, hashes: Vec::new() };
        for index in 0..plaintext.records() {
            plaintext.hashes.push(BlobId::of(&plaintext.record(index, read)?).0);
        }
        Ok(plaintext)
    }

    /// A hash of all of it.
    pub(crate) fn digest(&self) -> [u8; 32] {
        BlobId::of(self.hashes.as_flattened()).0
    }

    /// The salt follows from key and plaintext. So a repeated command gets the same id, and another version never
    /// the same nonces.
    pub(crate) fn encrypt(self, key: &Key) -> io::Result<Ciphertext> {
        Ok(Ciphertext { cipher: Cipher::new(key, key.salt(&self.digest()))?, plaintext: self })
    }

    fn records(&self) -> u64 {
        self.len.div_ceil(DATA_LEN)
    }

    fn record(&self, index: u64, read: ReadFilm<'_>) -> io::Result<Vec<u8>> {
        let start = index * DATA_LEN;
        let mut data = if index == 0 { self.preface.clone() } else { Vec::new() };
        let filled = data.len();

        data.resize(to_usize(DATA_LEN.min(self.len - start))?, 0);
        read(start.saturating_sub(PREFACE_LEN as u64), data.split_at_mut(filled).1)?;
        Ok(data)
    }
}

/// A private film whose records are encrypted when they are read.
#[derive(Debug)]
pub(crate) struct Ciphertext {
    plaintext: Plaintext,
    cipher: Cipher,
}

impl Ciphertext {
    pub(crate) fn len(&self) -> u64 {
        HEADER_LEN + self.plaintext.len + OVERHEAD * self.plaintext.records()
    }

    /// Fills a buffer with the bytes at a position.
    pub(crate) fn read_at(
        &self,
        mut at: u64,
        mut buffer: &mut [u8],
        read: ReadFilm<'_>,
    ) -> io::Result<()> {
        let record_len = u64::from(RECORD_LEN);
        while !buffer.is_empty() {
            let (piece, skipped) = match at.checked_sub(HEADER_LEN) {
                Some(offset) => (self.record(offset / record_len, read)?, offset % record_len),
                None => (self.cipher.header(), at),
            };
            let rest = piece.get(to_usize(skipped)?..).filter(|rest| !rest.is_empty());
            at += buffer.write(rest.ok_or(io::ErrorKind::UnexpectedEof)?)? as u64;
        }
        Ok(())
    }

    fn record(&self, index: u64, read: ReadFilm<'_>) -> io::Result<Vec<u8>> {
        let hash =
            self.plaintext.hashes.get(to_usize(index)?).ok_or(io::ErrorKind::UnexpectedEof)?;
        let data = self.plaintext.record(index, read)?;

        // Other bytes under the same nonce would reveal both.
        if BlobId::of(&data).0 != *hash {
            return Err(io::Error::other(
                "the file changed while it was read: publish it when it is complete",
            ));
        }
        self.cipher.seal(index, data, index + 1 == self.plaintext.records())
    }
}

/// Decrypts a private film into `film`. Each record is authenticated before it is written.
pub(crate) fn decrypt(
    key: &Key,
    mut ciphertext: impl BufRead,
    mut film: impl Write,
) -> io::Result<Preface> {
    let mut header = Vec::new();
    ciphertext.by_ref().take(HEADER_LEN).read_to_end(&mut header)?;
    let cipher = Cipher::of_header(key, &header)?;
    let mut preface = Preface::default();

    for index in 0.. {
        let mut record = Vec::new();
        ciphertext.by_ref().take(RECORD_LEN.into()).read_to_end(&mut record)?;
        let is_last = ciphertext.fill_buf()?.is_empty();

        let mut data = cipher.open(index, &mut record, is_last)?;
        if index == 0 {
            preface = serde_json::from_slice(
                data.split_off(..PREFACE_LEN).ok_or(io::ErrorKind::UnexpectedEof)?,
            )?;
        }
        film.write_all(data)?;
        if is_last {
            break;
        }
    }
    Ok(preface)
}

fn to_usize(number: u64) -> io::Result<usize> {
    number.try_into().map_err(io::Error::other)
}
