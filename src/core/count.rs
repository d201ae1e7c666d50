//! Parses numbers such as `5k`, so that command lines, `zoo.cfg` and admin commands accept the same forms.

/// Parses `500`, `20_000`, `5k`, `1.5M` or `2GB`. The units are powers of 1000. The result is finite and not negative.
pub fn parse(text: &str) -> Option<f64> {
    let digits = text.strip_suffix('B').unwrap_or(text).trim().replace('_', "");
    let units = [("k", "e3"), ("K", "e3"), ("M", "e6"), ("G", "e9"), ("", "")];
    // An exponent is exact, while 1.1 * 1e6 need not be.
    let number = units.iter().find_map(|(unit, exponent)| Some(format!("{}{exponent}", digits.strip_suffix(unit)?)))?;
    number.parse().ok().filter(|number| (0.0..f64::INFINITY).contains(number))
}

/// Like [`parse`], for a whole number. It saturates at `u64::MAX`.
pub fn parse_whole(text: &str) -> Option<u64> {
    parse(text).filter(|number| number.fract() == 0.0).map(|number| number as u64)
}
