//! A minimal DER parser (X.690). It checks the signature of a revocation list before the list
//! itself is parsed, and reads the list's number, which `webpki` does not provide.

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
/// `crlExtensions [0]` (RFC 5280 section 5.1).
const EXTENSIONS: u8 = 0xa0;

/// `id-ce-cRLNumber`, 2.5.29.20 (RFC 5280 section 5.2.3).
const LIST_NUMBER: [u8; 3] = [0x55, 0x1d, 0x14];

/// Signed data with its signature: the outer structure of a revocation list.
pub(super) struct Signed<'a> {
    /// The signed bytes.
    pub(super) bytes: &'a [u8],
    /// The signed bytes without their header.
    pub(super) contents: &'a [u8],
    /// The signature algorithm, without the header of the `AlgorithmIdentifier`.
    pub(super) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let (whole, []) = expect(SEQUENCE, der)? else { return None };
        let (contents, rest) = expect(SEQUENCE, whole)?;
        let bytes = &whole[..whole.len() - rest.len()];
        let (algorithm, rest) = expect(SEQUENCE, rest)?;
        // The first byte is the number of unused bits in the last byte.
        let ([0, signature @ ..], []) = expect(BIT_STRING, rest)? else { return None };
        Some(Self { bytes, contents, algorithm, signature })
    }
}

/// The number of a revocation list. Our lists never have a number beyond 64 bits.
pub(super) fn list_number(mut list: &[u8]) -> Option<u64> {
    let extensions = loop {
        let (tag, contents, rest) = value(list)?;
        if tag == EXTENSIONS {
            break contents;
        }
        list = rest;
    };
    let (mut extensions, _) = expect(SEQUENCE, extensions)?;
    loop {
        let (extension, rest) = expect(SEQUENCE, extensions)?;
        let (_, id, fields) = value(extension)?;
        if id == LIST_NUMBER {
            return number(fields);
        }
        extensions = rest;
    }
}

/// Reads the number from the extension's fields after its id.
fn number(mut fields: &[u8]) -> Option<u64> {
    let contents = loop {
        // The optional flag for a critical extension comes first.
        let (tag, contents, rest) = value(fields)?;
        if tag == OCTET_STRING {
            break contents;
        }
        fields = rest;
    };
    let (number, _) = expect(INTEGER, contents)?;
    let number: Vec<u8> = number.iter().copied().skip_while(|byte| *byte == 0).collect();
    let fits = number.len() <= size_of::<u64>();
    fits.then(|| number.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// The contents of the first value, which must have this tag, and the remaining bytes.
fn expect(expected: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (tag, contents, rest) = value(der)?;
    (tag == expected).then_some((contents, rest))
}

/// The tag and contents of the first value, and the remaining bytes.
fn value(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    /// In the long form, the other bits give the number of length bytes.
    const LONG: u8 = 0x80;

    let [tag, first, rest @ ..] = der else { return None };
    let (length, rest) = if first & LONG == 0 {
        (usize::from(*first), rest)
    } else {
        let (length, rest) = rest.split_at_checked(usize::from(first & !LONG))?;
        let fits = length.len() < size_of::<usize>();
        (fits.then(|| length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))?, rest)
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    Some((*tag, contents, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_a_list_is_found() {
        let version = [INTEGER, 1, 1];
        let extensions = [EXTENSIONS, 27, SEQUENCE, 25];
        let critical = [SEQUENCE, 10, 6, 3, 0x55, 0x1d, 0x1c, 1, 1, 0xff, OCTET_STRING, 0];
        let number = [SEQUENCE, 11, 6, 3, 0x55, 0x1d, 0x14, OCTET_STRING, 4, INTEGER, 2, 1, 2];
        let list = [&version[..], &extensions, &critical, &number].concat();
        assert_eq!(list_number(&list), Some(0x0102));
        for end in 0..list.len() {
            assert_eq!(list_number(&list[..end]), None, "cut after {end} bytes");
        }
    }

    /// These bytes are parsed before the signature is verified, so an attacker controls them.
    #[test]
    fn any_bytes_are_read_or_refused() {
        let signed = [SEQUENCE, 10, SEQUENCE, 1, 7, SEQUENCE, 1, 8, BIT_STRING, 2, 0, 9, 0];
        let list = Signed::read(&signed[..12]).unwrap();
        assert_eq!(list.bytes, [SEQUENCE, 1, 7]);
        assert_eq!((list.contents, list.algorithm, list.signature), (&[7][..], &[8][..], &[9][..]));
        assert!(Signed::read(&signed).is_none(), "trailing bytes are refused");
        for at in 0..12 {
            for byte in 0..=u8::MAX {
                let mut changed = signed;
                changed[at] = byte;
                // Neither call panics.
                let _ = (Signed::read(&changed[..12]), list_number(&changed));
            }
        }
        let huge = [SEQUENCE, 0x88, 255, 255, 255, 255, 255, 255, 255, 255, 0];
        assert!(Signed::read(&huge).is_none());
    }
}
