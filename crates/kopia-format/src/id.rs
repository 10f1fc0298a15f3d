//! The IDs of contents and objects (kopia's `repo/content/index` and `repo/object`).

use crate::Error;
use std::fmt;
use std::str::FromStr;

/// The length of the default hash, which is also the shortest.
pub(crate) const HASH_BYTES: usize = 16;
const MAX_HASH_BYTES: usize = 32;

/// Each level multiplies the possible size by more than a thousand, so kopia never needs this many.
const MAX_INDIRECTION: u8 = 8;

/// A keyed hash of a content. Its text is hexadecimal, after an optional letter from `g` to `z` that marks metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentId {
    /// 0 if there is none.
    prefix: u8,
    length: u8,
    hash: [u8; MAX_HASH_BYTES],
}

impl ContentId {
    pub(crate) fn new(prefix: u8, hash: &[u8]) -> Option<Self> {
        if !matches!(prefix, 0 | b'g'..=b'z') || hash.len() < HASH_BYTES {
            return None;
        }

        let mut padded = [0; MAX_HASH_BYTES];
        padded.get_mut(..hash.len())?.copy_from_slice(hash);
        Some(Self {
            prefix,
            length: hash.len() as u8,
            hash: padded,
        })
    }

    pub(crate) fn prefix(&self) -> u8 {
        self.prefix
    }

    pub(crate) fn hash(&self) -> &[u8] {
        &self.hash[..usize::from(self.length)]
    }

    /// Whether the content is part of a directory listing, a chunk list or a manifest.
    #[must_use]
    pub fn is_metadata(&self) -> bool {
        self.prefix != 0
    }
}

impl FromStr for ContentId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (prefix, digits) = match text.as_bytes() {
            [prefix @ b'g'..=b'z', digits @ ..] => (*prefix, digits),
            digits => (0, digits),
        };
        let mut hash = [0; MAX_HASH_BYTES];
        let id = hash.get_mut(..digits.len() / 2).and_then(|hash| {
            const_hex::decode_to_slice(digits, hash).ok()?;
            Self::new(prefix, hash)
        });
        id.ok_or_else(|| Error::invalid("object ID", "it is not a hash"))
    }
}

impl fmt::Display for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_metadata() {
            write!(f, "{}", char::from(self.prefix))?;
        }
        // A backup formats an ID several times for each file, and `const_hex::encode` would allocate each time.
        let mut digits = [0; 2 * MAX_HASH_BYTES];
        let digits = &mut digits[..2 * self.hash().len()];
        const_hex::encode_to_slice(self.hash(), digits).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(digits).map_err(|_| fmt::Error)?)
    }
}

/// Names the bytes of a file, a symlink's target or a directory listing. Its text has only letters and digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct ObjectId {
    /// The number of leading `I`s. Without its first `I`, the ID names the list of the object's chunks.
    indirection: u8,
    /// The marker `Z` of old formats, which compress data before they hash it.
    is_compressed: bool,
    content: ContentId,
}

impl ObjectId {
    /// The object that lists the chunks of this one. `None` if this object is a single chunk.
    #[must_use]
    pub fn chunk_list(&self) -> Option<Self> {
        Some(Self {
            indirection: self.indirection.checked_sub(1)?,
            ..*self
        })
    }

    /// The object whose chunks this one lists.
    #[must_use]
    pub fn listed_object(&self) -> Self {
        Self {
            indirection: self.indirection + 1,
            ..*self
        }
    }

    /// The content that has exactly the object's bytes, if there is one.
    #[must_use]
    pub fn as_content(&self) -> Option<&ContentId> {
        (self.indirection == 0 && !self.is_compressed).then_some(&self.content)
    }

    /// The content with which reading the object starts.
    #[must_use]
    pub fn first_content(&self) -> &ContentId {
        &self.content
    }
}

impl From<ContentId> for ObjectId {
    fn from(content: ContentId) -> Self {
        Self {
            indirection: 0,
            is_compressed: false,
            content,
        }
    }
}

impl serde::Serialize for ObjectId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for ObjectId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let direct = text.trim_start_matches('I');
        let indirection = u8::try_from(text.len() - direct.len()).unwrap_or(u8::MAX);
        if indirection > MAX_INDIRECTION {
            return Err(Error::invalid(
                "object ID",
                "its chunk lists are nested too deeply",
            ));
        }

        let content = direct.strip_prefix('Z').unwrap_or(direct);
        Ok(Self {
            indirection,
            is_compressed: direct.starts_with('Z'),
            // Early versions of kopia wrote a `D` that has no meaning.
            content: content.strip_prefix('D').unwrap_or(content).parse()?,
        })
    }
}

impl TryFrom<String> for ObjectId {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.parse()
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indirection = "I".repeat(self.indirection.into());
        let compression = if self.is_compressed { "Z" } else { "" };
        write!(f, "{indirection}{compression}{}", self.content)
    }
}
