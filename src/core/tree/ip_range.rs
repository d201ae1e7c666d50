//! Address ranges of access control lists, as Apache's `IPAuthenticationProvider` reads them.

/// An address with an optional prefix length. Within an address family, ranges with the same prefix length sort next to
/// each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IpRange {
    /// The address length in bytes: 4 or 16.
    len: usize,
    bits: u32,
    /// The network address. Only its first `bits` bits are significant, and the rest are zero.
    address: [u8; 16],
}

impl IpRange {
    /// Parses text such as `10.0.0.0/8` or `::1`. Returns `None` if the text is not an address or a range.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let whole = Self::parse_address(address)?;
        match bits {
            // The prefix length may have a sign, because Apache parses it with Java's `parseInt`.
            Some(bits) => {
                let bits = u32::try_from(bits.parse::<i32>().ok()?).ok()?;
                (bits <= whole.bits).then(|| whole.widened(bits))
            }
            None => Some(whole),
        }
    }

    /// Parses a single address without a prefix length.
    pub fn parse_address(text: &str) -> Option<Self> {
        if text.contains(':') {
            return Some(Self { len: 16, bits: 128, address: parse_v6(text)? });
        }
        let mut address = [0; 16];
        let mut parts = text.split('.');
        for byte in &mut address[..4] {
            *byte = u8::try_from(parts.next()?.parse::<i32>().ok()?).ok()?;
        }
        parts.next().is_none().then_some(Self { len: 4, bits: 32, address })
    }

    /// The enclosing range with prefix length `bits`.
    fn widened(mut self, bits: u32) -> Self {
        let mut left = bits;
        for byte in &mut self.address[..self.len] {
            let kept = left.min(8);
            *byte &= u8::try_from(0xff00_u32 >> kept & 0xff).expect("masked to a byte");
            left -= kept;
        }
        Self { bits, ..self }
    }

    /// Finds the entries of `ranges` whose range contains this address. `ranges` must be sorted. The lookup takes one
    /// binary search for each prefix length that occurs in `ranges`.
    pub(super) fn find_in<T>(self, ranges: &[(Self, T)]) -> impl Iterator<Item = &T> {
        let mut rest = ranges;
        std::iter::from_fn(move || {
            let (first, _) = rest.first()?;
            let (len, bits) = (first.len, first.bits);
            let group;
            (group, rest) = rest.split_at(rest.partition_point(|(range, _)| (range.len, range.bits) == (len, bits)));
            let wanted = (len == self.len).then(|| self.widened(bits));
            let found = wanted.and_then(|wanted| group.binary_search_by(|(range, _)| range.cmp(&wanted)).ok());
            Some(found.map(|at| &group[at].1))
        })
        .flatten()
    }
}

fn parse_v6(text: &str) -> Option<[u8; 16]> {
    let mut halves = text.split("::");
    let (before, behind) = (halves.next()?, halves.next());
    if halves.next().is_some() {
        return None;
    }
    let groups = |text: &'_ str| -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(16);
        for group in text.split(':').filter(|_| !text.is_empty()) {
            if bytes.len() >= 16 || group.is_empty() || group.encode_utf16().count() > 4 {
                return None;
            }
            let value = i32::from_str_radix(group, 16).ok()?;
            bytes.extend_from_slice(&value.to_be_bytes()[2..]);
        }
        Some(bytes)
    };
    let Some(behind) = behind else {
        // Without `::`, all eight groups are required.
        return groups(before)?.try_into().ok();
    };
    let (before, behind) = (groups(before)?, groups(behind)?);
    let mut bytes = [0; 16];
    if before.len() + behind.len() >= 16 {
        return None;
    }
    bytes[..before.len()].copy_from_slice(&before);
    bytes[16 - behind.len()..].copy_from_slice(&behind);
    Some(bytes)
}
