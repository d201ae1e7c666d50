//! Numbers in paths and values. They have a fixed length, so a request need not be encoded again for another number.

pub(super) const DIGITS: usize = 9;

/// The largest number with that many digits.
pub(super) const NUMBER_MAX: u32 = 999_999_999;

/// Formats a number as nine decimal digits, with leading zeros.
pub(super) fn digits(number: u32) -> [u8; DIGITS] {
    assert!(number <= NUMBER_MAX, "numbers of requests are bounded by the options and by NUMBER_MAX");
    let mut digits = [b'0'; DIGITS];
    let mut rest = number;
    for digit in digits.iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_nine_digits() {
        assert_eq!(&digits(0), b"000000000");
        assert_eq!(&digits(1_203), b"000001203");
        assert_eq!(&digits(NUMBER_MAX), b"999999999");
    }
}
