//! The format of a log: a header, then encrypted records.
//!
//! ```text
//! header   "replica log\n" | format: 4 bytes | salt: 32 | mark: 8 | tag: 16
//! record   length: 4 | nonce: 12 | content, encrypted | tag: 16
//! ```
//!
//! Numbers are big-endian. The cipher is AES-256-GCM, with a key derived from a token key and the
//! salt. The tag of a record also covers its position.
//!
//! The *mark* is a length up to which the log must be intact. It is raised in place, after a sync.
//! Damage behind it is a write that a crash has interrupted; damage before it may hide an end.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom, Write as _};
use std::time::Duration;

use session::TokenKeys;
use transport::Cipher;

const MAGIC: &[u8; 12] = b"replica log\n";

/// The format that this release writes. Every later release must read it: see `golden/`.
pub(super) const FORMAT: u32 = 2;

const SALT_BYTES: usize = 32;

/// The part of the header that never changes.
const PREAMBLE_BYTES: usize = MAGIC.len() + size_of::<u32>() + SALT_BYTES;

pub(super) const HEADER_BYTES: usize = PREAMBLE_BYTES + size_of::<u64>() + Cipher::TAG_BYTES;

/// What precedes the content of a record.
const PREFIX_BYTES: usize = size_of::<u32>() + Cipher::NONCE_BYTES;

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("cannot be read ({0}); check the disk")]
    Io(#[from] io::Error),
    #[error("is damaged at byte {0}; check the disk")]
    Damaged(u64),
    #[error("has format {0}, and this release reads up to {FORMAT}; run the release that wrote it")]
    Format(u32),
    #[error(
        "was written with another cluster's name or secret, or its header is damaged; when you \
         replace a secret, keep the old one in the list until each node has run with the new one"
    )]
    Key,
}

/// The preamble of one log, and its key.
struct Seal {
    preamble: [u8; PREAMBLE_BYTES],
    key: [u8; 32],
    cipher: Cipher,
}

impl Seal {
    /// One for each token key, the signing key first.
    fn candidates(preamble: [u8; PREAMBLE_BYTES], keys: &TokenKeys) -> impl Iterator<Item = Self> {
        let purpose = preamble.map(|byte| format!("{byte:02x}")).concat();
        let keys = keys.derive_from_each(&purpose).into_iter();
        keys.map(move |key| Self { preamble, key, cipher: Cipher::new(key) })
    }

    /// The end of the header. Equal marks have equal nonces, and nothing else differs.
    fn mark(&self, length: u64) -> Vec<u8> {
        let tag = self.cipher.seal(mark_nonce(length), &self.preamble, &mut []);
        [&length.to_be_bytes()[..], &tag.expect("nothing is too long")].concat()
    }
}

fn mark_nonce(length: u64) -> [u8; Cipher::NONCE_BYTES] {
    let mut nonce = [0; Cipher::NONCE_BYTES];
    nonce[..size_of::<u64>()].copy_from_slice(&length.to_be_bytes());
    nonce
}

fn read_array<const N: usize>(source: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Reads the records of a log in order.
pub(super) struct Reader {
    file: BufReader<File>,
    seal: Seal,
    mark: u64,
    file_bytes: u64,
    /// The end of the last intact record.
    position: u64,
}

impl Reader {
    pub(super) fn open(file: File, keys: &TokenKeys) -> Result<Self, Unreadable> {
        let file_bytes = file.metadata()?.len();
        if file_bytes < HEADER_BYTES as u64 {
            return Err(Unreadable::Damaged(file_bytes));
        }
        let mut file = BufReader::new(file);
        let preamble: [u8; PREAMBLE_BYTES] = read_array(&mut file)?;
        let mut rest = preamble.strip_prefix(MAGIC).ok_or(Unreadable::Damaged(0))?;
        let format = u32::from_be_bytes(read_array(&mut rest)?);
        if !(1..=FORMAT).contains(&format) {
            return Err(Unreadable::Format(format));
        }
        let mark = u64::from_be_bytes(read_array(&mut file)?);
        let tag: [u8; Cipher::TAG_BYTES] = read_array(&mut file)?;
        let fits =
            |seal: &Seal| seal.cipher.open(mark_nonce(mark), &preamble, &mut { tag }).is_some();
        let seal = Seal::candidates(preamble, keys).find(fits).ok_or(Unreadable::Key)?;
        Ok(Self { file, seal, mark, file_bytes, position: HEADER_BYTES as u64 })
    }

    pub(super) const fn position(&self) -> u64 {
        self.position
    }

    /// The content of the next record; `None` at the end, torn or not.
    pub(super) fn next_record(&mut self) -> Result<Option<Vec<u8>>, Unreadable> {
        match self.read_record()? {
            None if self.position < self.mark => Err(Unreadable::Damaged(self.position)),
            content => Ok(content),
        }
    }

    fn read_record(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(left) = (self.file_bytes - self.position).checked_sub(PREFIX_BYTES as u64) else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(read_array(&mut self.file)?);
        let nonce = read_array(&mut self.file)?;
        if u64::from(length) > left {
            return Ok(None);
        }
        let mut content = vec![0; length as usize];
        self.file.read_exact(&mut content)?;
        let opened = self.seal.cipher.open(nonce, &self.position.to_be_bytes(), &mut content);
        let Some(content_bytes) = opened.map(<[u8]>::len) else { return Ok(None) };
        content.truncate(content_bytes);
        self.position += PREFIX_BYTES as u64 + u64::from(length);
        Ok(Some(content))
    }

    /// After the last record: the bytes of an interrupted write.
    pub(super) const fn torn_bytes(&self) -> u64 {
        self.file_bytes - self.position
    }

    /// After the last record: continues the log in `file`, which is the same one.
    pub(super) fn into_log(self, mut file: File) -> io::Result<LogFile> {
        file.set_len(self.position)?;
        file.sync_data()?;
        file.seek(SeekFrom::End(0))?;
        Ok(LogFile { file, seal: self.seal, bytes: self.position, synced: self.position })
    }
}

/// A log that is open for writing. After an error, its end is unknown: do not use it again.
pub(super) struct LogFile {
    file: File,
    seal: Seal,
    bytes: u64,
    /// Its length at the last sync.
    synced: u64,
}

impl LogFile {
    /// Begins a log in an empty file.
    pub(super) fn create(mut file: File, keys: &TokenKeys) -> io::Result<Self> {
        let mut preamble = [0; PREAMBLE_BYTES];
        let (fixed, salt) = preamble.split_at_mut(PREAMBLE_BYTES - SALT_BYTES);
        fixed.copy_from_slice(&[&MAGIC[..], &FORMAT.to_be_bytes()].concat());
        getrandom::fill(salt).map_err(io::Error::other)?;
        let seal = Seal::candidates(preamble, keys).next().expect("there is a token key");
        let bytes = HEADER_BYTES as u64;
        file.write_all(&[&preamble[..], &seal.mark(bytes)].concat())?;
        Ok(Self { file, seal, bytes, synced: bytes })
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// True if it has the present format, and its key comes from the token key that signs now.
    pub(super) fn is_current(&self, keys: &TokenKeys) -> bool {
        let Seal { preamble, key, .. } = &self.seal;
        preamble[MAGIC.len()..].starts_with(&FORMAT.to_be_bytes())
            && Seal::candidates(*preamble, keys).next().is_some_and(|it| it.key == *key)
    }

    pub(super) fn append(&mut self, content: &[u8]) -> io::Result<()> {
        let too_long = || io::Error::other("a record is too long");
        let length = u32::try_from(content.len() + Cipher::TAG_BYTES).map_err(|_| too_long())?;
        // Not a counter: after a torn write, the next process uses the same position again.
        let mut nonce = [0; Cipher::NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;
        let mut record = Vec::with_capacity(PREFIX_BYTES + length as usize);
        record.extend_from_slice(&length.to_be_bytes());
        record.extend_from_slice(&nonce);
        record.extend_from_slice(content);
        let position = self.bytes.to_be_bytes();
        let tag = self.seal.cipher.seal(nonce, &position, &mut record[PREFIX_BYTES..]);
        record.extend_from_slice(&tag.ok_or_else(too_long)?);
        self.file.write_all(&record)?;
        self.bytes += record.len() as u64;
        Ok(())
    }

    /// Syncs the records. If their loss is harmless, they may be cut off until the next sync.
    pub(super) fn sync(&mut self, loss: Loss) -> io::Result<()> {
        self.file.sync_data()?;
        let before = std::mem::replace(&mut self.synced, self.bytes);
        let mark = match loss {
            Loss::Harmless => before,
            Loss::Harmful => self.bytes,
        };
        // The next sync covers it. Until then, the disk has this mark or the previous one.
        self.file.seek(SeekFrom::Start(PREAMBLE_BYTES as u64))?;
        self.file.write_all(&self.seal.mark(mark))?;
        self.file.seek(SeekFrom::End(0)).map(drop)
    }

    /// Gives up a log that no longer has a name. Freeing all of it at once would occupy a core, and
    /// delay the syncs of its successor.
    pub(super) fn free_gradually(self) {
        const STEP_BYTES: u64 = 2 << 20;
        const PAUSE: Duration = Duration::from_millis(2);
        let mut bytes = self.bytes;
        while bytes > STEP_BYTES && self.file.set_len(bytes - STEP_BYTES).is_ok() {
            bytes -= STEP_BYTES;
            std::thread::sleep(PAUSE);
        }
    }
}

/// What it would mean if synced records were cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The last second of writes is lost, as in a crash.
    Harmless,
    /// An ended session might come back.
    Harmful,
}
