//! Splits a variable into JVM flags, and finds the flags that a slip has damaged.

use crate::text_file;

/// Java honors quotes in the variables that it reads itself. A shell splits the others at all whitespace.
pub(super) fn words(text: &str, variable: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for letter in text.chars() {
        match (letter, quote) {
            ('"' | '\'', None) if variable.ends_with("_OPTIONS") => quote = Some(letter),
            (_, Some(open)) if letter == open => quote = None,
            (_, None) if letter.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.into_iter().chain([word]).filter(|word| !word.is_empty()).collect()
}

/// Why `word` does not set the property that its author has meant. The text quotes nothing.
pub(super) fn damage(word: &str) -> Option<String> {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    if let Some(slip) = text_file::slip(name).or_else(|| text_file::slip_around(value)) {
        return Some(format!("has {slip}"));
    }
    let inner =
        ["-Dzookeeper.", "-Djava.", "-Djute."].iter().find_map(|start| word.rfind(start).filter(|at| *at > 0))?;
    Some(match text_file::slip(&word[..inner]) {
        Some(slip) => format!("has {slip}"),
        None if word[..inner].contains(char::REPLACEMENT_CHARACTER) => "is not valid UTF-8".to_owned(),
        None => "has a quote or other text directly before a -D flag".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_flag_is_reported() {
        for (word, cause) in [
            ("\u{2013}Dzookeeper.a=1", "dash"),
            ("-Dzookeeper.a=\u{201c}1\u{201d}", "typographic quote"),
            ("-Da=1\u{a0}-Dzookeeper.b=2", "no-break space"),
            ("\"-Dzookeeper.a=1\"", "before a -D"),
            ("-Xmx1g-Dzookeeper.a=1", "before a -D"),
        ] {
            assert!(damage(word).is_some_and(|text| text.contains(cause)), "{word}");
        }
        for word in ["-Dzookeeper.a=/it\u{2019}s/my-Data", "-XX:+UseG1GC", "-Da=\u{e4}"] {
            assert_eq!(damage(word), None);
        }
    }
}
