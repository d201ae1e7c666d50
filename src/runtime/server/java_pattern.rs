//! Translates a pattern of `java.util.regex` for `regex_lite`. The two look alike, but give some of the same signs other
//! meanings. So this module accepts only what is known to mean the same, and refuses the rest.

use std::iter::Peekable;
use std::str::Chars;

use regex_lite::Regex;

/// Java's POSIX classes, as in `\p{Alpha}`. They cover only ASCII.
const CLASSES: [&str; 8] = ["Alnum", "Alpha", "Blank", "Digit", "Lower", "Punct", "Upper", "XDigit"];

/// One part of a pattern, after quotes and escapes are resolved.
#[derive(Clone, PartialEq, Eq)]
enum Token {
    /// A letter that stands for itself.
    Literal(char),
    /// A letter that was not quoted.
    Sign(char),
    /// A class such as `\d`, as it is written within brackets.
    Class(String),
}

/// Returns the pattern for `regex_lite`.
pub(super) fn translate(java: &str) -> Result<String, String> {
    let all = tokens(java)?;
    let (mut rest, mut text, mut groups) = (&all[..], String::new(), Vec::new());
    // The last item, if a quantifier may follow.
    let mut item: Option<usize> = None;
    while let [token, after @ ..] = rest {
        let (start, repeated) = (text.len(), item.take());
        rest = after;
        match token {
            Token::Sign('(') => {
                let (opening, len) = opening(rest)?;
                groups.extend((!opening.ends_with(')')).then_some(start));
                (text, rest) = (text + opening, &rest[len..]);
            }
            Token::Sign(')') => {
                item = Some(groups.pop().ok_or("a ) has no (")?);
                text.push(')');
            }
            Token::Sign(sign @ ('^' | '$' | '|')) => text.push(*sign),
            Token::Sign(sign @ ('*' | '+' | '?' | '{')) => {
                let repeated = repeated.ok_or("a repetition is possessive, or has nothing to repeat")?;
                // The two differ in what such a group captures, and in when they stop repeating it.
                if *sign != '?' && Regex::new(&text[repeated..]).is_ok_and(|group| group.is_match("")) {
                    return Err("a repeated group must not match an empty text".to_owned());
                }
                // Java keeps what an inner group has captured in a repetition that it has given up.
                let inner = &text[repeated + 1..];
                if *sign != '?' && inner.matches('(').count() > inner.matches("(?").count() {
                    return Err("a repeated group must not contain a capturing group; write (?: instead".to_owned());
                }
                rest = quantifier(*sign, rest, &mut text)?;
            }
            _ => {
                item = Some(start);
                match token {
                    Token::Sign('.') => text.push('.'),
                    Token::Sign('[') => rest = bracket(rest, &mut text)?,
                    Token::Class(class) => text += &format!("[{class}]"),
                    Token::Sign(letter) | Token::Literal(letter) => text += &literal(*letter),
                }
            }
        }
    }
    if groups.is_empty() { Ok(text) } else { Err("a ( has no )".to_owned()) }
}

fn literal(letter: char) -> String {
    format!("\\x{{{:x}}}", u32::from(letter))
}

fn tokens(java: &str) -> Result<Vec<Token>, String> {
    let (mut letters, mut all, mut is_quoted) = (java.chars().peekable(), Vec::new(), false);
    while let Some(letter) = letters.next() {
        match letter {
            '\\' if letters.next_if_eq(&if is_quoted { 'E' } else { 'Q' }).is_some() => is_quoted = !is_quoted,
            _ if is_quoted => all.push(Token::Literal(letter)),
            '\\' => all.push(escape(&mut letters)?),
            _ => all.push(Token::Sign(letter)),
        }
    }
    Ok(all)
}

fn escape(letters: &mut Peekable<Chars<'_>>) -> Result<Token, String> {
    let letter = letters.next().ok_or("the pattern ends with a backslash")?;
    let token = match letter {
        'd' | 'D' | 's' | 'S' | 'w' | 'W' => Some(Token::Class(format!("\\{letter}"))),
        'p' if letters.next_if_eq(&'{').is_some() => {
            let name: String = letters.take_while(|letter| *letter != '}').collect();
            CLASSES.contains(&name.as_str()).then(|| Token::Class(format!("[:{}:]", name.to_lowercase())))
        }
        't' => Some(Token::Literal('\t')),
        _ => (!letter.is_ascii_alphanumeric()).then_some(Token::Literal(letter)),
    };
    token.ok_or_else(|| format!("this \\{letter} is not supported"))
}

/// How a group begins, and how many tokens after its `(` say so.
fn opening(rest: &[Token]) -> Result<(&'static str, usize), String> {
    let follows = |text: &&str| rest.starts_with(&Vec::from_iter(text[1..].chars().map(Token::Sign)));
    match ["(?:", "(?i)", "(?i:"].into_iter().find(follows) {
        Some(known) => Ok((known, known.len() - 1)),
        None if follows(&"(?") => Err("of the groups that begin with (?, only (?: and (?i) are supported".to_owned()),
        None => Ok(("(", 0)),
    }
}

fn quantifier<'a>(sign: char, mut rest: &'a [Token], text: &mut String) -> Result<&'a [Token], String> {
    text.push(sign);
    if sign == '{' {
        while let [Token::Sign(digit @ ('0'..='9' | ',')), after @ ..] = rest {
            text.push(*digit);
            rest = after;
        }
        rest = rest.strip_prefix(&[Token::Sign('}')]).ok_or("a { begins no valid repetition")?;
        text.push('}');
    }
    Ok(rest.strip_prefix(&[Token::Sign('?')]).inspect(|_| text.push('?')).unwrap_or(rest))
}

/// Translates what follows a `[`, up to its `]`.
fn bracket<'a>(rest: &'a [Token], text: &mut String) -> Result<&'a [Token], String> {
    let negated = rest.strip_prefix(&[Token::Sign('^')]);
    *text += if negated.is_some() { "[^" } else { "[" };
    let (mut rest, start) = (negated.unwrap_or(rest), text.len());
    let letter = |token: &Token| match token {
        Token::Sign('[' | ']') | Token::Class(_) => None,
        Token::Sign(letter) | Token::Literal(letter) => Some(*letter),
    };
    loop {
        let (part, after) = match rest {
            [Token::Sign(']'), after @ ..] if text.len() > start => {
                text.push(']');
                return Ok(after);
            }
            [Token::Sign('&'), Token::Sign('&'), ..] | [] => (None, rest),
            [Token::Class(class), after @ ..] => (Some(class.clone()), after),
            [from, Token::Sign('-'), to, after @ ..] if *to != Token::Sign(']') => {
                (letter(from).zip(letter(to)).map(|(from, to)| format!("{}-{}", literal(from), literal(to))), after)
            }
            [token, after @ ..] => (letter(token).map(literal), after),
        };
        *text += &part.ok_or("brackets must hold only letters, ranges and classes such as \\d, and end with ]")?;
        rest = after;
    }
}
