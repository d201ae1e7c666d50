//! Turns an authenticated name into a `sasl` id, like Apache's `KerberosName` and `SaslServerCallbackHandler`. Stored
//! ACLs contain these ids, so they must equal Apache's.

use regex_lite::{Captures, Regex};

use super::java_pattern;

/// The syntax of one rule of `security.auth_to_local`.
const RULE: &str = r"^\s*(?:DEFAULT|RULE:\[(\d*):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?)";

/// The parts of `name[/host]@REALM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Principal<'a> {
    pub(super) name: &'a str,
    pub(super) host: Option<&'a str>,
    pub(super) realm: &'a str,
}

impl<'a> Principal<'a> {
    /// Returns `None` without a realm, or with more than two components.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (components, realm) = text.split_once('@')?;
        let (name, host) = components.split_once('/').map_or((components, None), |(name, host)| (name, Some(host)));
        let is_valid = !realm.contains(['/', '@']) && !host.is_some_and(|host| host.contains('/'));
        is_valid.then_some(Self { name, host, realm })
    }
}

/// How principals become ids. The default value keeps them unchanged.
#[derive(Clone, Debug, Default)]
pub struct IdRules {
    /// `security.auth_to_local`.
    pub rules: Vec<Rule>,
    /// The realm to which the rule `DEFAULT` applies.
    pub default_realm: Option<String>,
    /// `kerberos.removeHostFromPrincipal`.
    pub remove_host: bool,
    /// `kerberos.removeRealmFromPrincipal`.
    pub remove_realm: bool,
}

impl IdRules {
    /// The id of an authenticated user. It is the full name if no rule applies.
    pub fn id_of(&self, user: &str) -> String {
        // Java's `.` and `$` treat these letters in their own way.
        let is_one_line = !user.contains(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']);
        let Some(principal) = Principal::parse(user).filter(|_| is_one_line) else { return user.to_owned() };
        let short = self.rules.iter().find_map(|rule| match &rule.0 {
            None => (self.default_realm.as_deref() == Some(principal.realm)).then(|| principal.name.to_owned()),
            Some(mapping) => mapping.apply(principal),
        });
        let Some(mut id) = short.filter(|short| !short.contains(['/', '@'])) else { return user.to_owned() };
        if let Some(host) = principal.host.filter(|_| !self.remove_host) {
            id.extend(["/", host]);
        }
        if !self.remove_realm {
            id.extend(["@", principal.realm]);
        }
        id
    }

    /// Whether the id of `user` depends on which realm is the default.
    pub fn needs_default_realm(&self, user: &str) -> bool {
        let id = |realm: Option<&str>| Self { default_realm: realm.map(str::to_owned), ..self.clone() }.id_of(user);
        Principal::parse(user).is_some_and(|principal| id(Some(principal.realm)) != id(None))
    }
}

/// A mapping, or the rule `DEFAULT`.
#[derive(Clone, Debug)]
pub struct Rule(Option<Mapping>);

#[derive(Clone, Debug)]
struct Mapping {
    components: usize,
    format: String,
    filter: Option<Regex>,
    /// The pattern, its replacement, and whether all matches are replaced.
    substitution: Option<(Regex, String, bool)>,
}

impl Rule {
    /// Parses the value of `security.auth_to_local`.
    ///
    /// # Errors
    /// If a rule is invalid. The message quotes it.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let (syntax, mut rest, mut rules) = (compile(RULE)?, text.trim(), Vec::new());
        while !rest.is_empty() {
            let found = syntax.captures(rest).ok_or_else(|| format!("invalid rule at \"{}\"", rest.trim()))?;
            let mapping = found.get(1).map(|_| Mapping::new(&found)).transpose();
            rules.push(Self(mapping.map_err(|problem| format!("invalid rule \"{}\": {problem}", found[0].trim()))?));
            rest = &rest[found[0].len()..];
        }
        Ok(rules)
    }
}

impl Mapping {
    fn new(found: &Captures<'_>) -> Result<Self, String> {
        let components = found[1].parse().map_err(|_| "the number of components is missing")?;
        let format = found[2].to_owned();
        if expand(&format, &vec![""; usize::min(components, 2) + 1]).is_none() {
            return Err("the format names a component that does not exist".to_owned());
        }
        let pattern = |group| found.get(group).map(|java| java_pattern::translate(java.as_str())).transpose();
        let filter = pattern(3)?.map(|filter| compile(&format!("^(?:{filter})$"))).transpose()?;
        let (from, is_global) = (pattern(4)?.as_deref().map(compile).transpose()?, found.get(6).is_some());
        let substitution =
            from.map(|from| replacement(&found[5], &from).map(|to| (from, to, is_global))).transpose()?;
        Ok(Self { components, format, filter, substitution })
    }

    fn apply(&self, principal: Principal<'_>) -> Option<String> {
        let parts: Vec<_> = [principal.realm, principal.name].into_iter().chain(principal.host).collect();
        let base = expand(&self.format, &parts).filter(|_| parts.len() - 1 == self.components)?;
        if self.filter.as_ref().is_some_and(|filter| !filter.is_match(&base)) {
            return None;
        }
        let Some((from, to, is_global)) = &self.substitution else { return Some(base) };
        // Unlike Rust, Java also replaces an empty match that directly follows another match.
        let (mut text, mut copied, mut next) = (String::new(), 0, Some(0));
        while let Some(found) = next.and_then(|at| from.captures_at(&base, at)) {
            let whole = found.get(0)?;
            text += &base[copied..whole.start()];
            found.expand(to, &mut text);
            copied = whole.end();
            let step = if whole.is_empty() { base[copied..].chars().next().map(char::len_utf8) } else { Some(0) };
            next = step.filter(|_| *is_global).map(|step| copied + step);
        }
        Some(text + &base[copied..])
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|error| error.to_string())
}

/// Replaces each `$N` in `format` with `parts[N]`.
fn expand(format: &str, parts: &[&str]) -> Option<String> {
    let mut pieces = format.split('$');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(|letter: char| letter.is_ascii_digit());
        text.extend([*parts.get(piece[..piece.len() - rest.len()].parse::<usize>().ok()?)?, rest]);
    }
    Some(text)
}

/// Translates a replacement from Java's syntax, in which `$1x` is the first group and an `x`.
fn replacement(java: &str, from: &Regex) -> Result<String, String> {
    let (mut letters, mut text) = (java.chars().peekable(), String::new());
    while let Some(letter) = letters.next() {
        match letter {
            '$' => {
                let mut group = None;
                while let Some(longer) = (letters.peek().and_then(|digit| digit.to_digit(10)))
                    .map(|digit| group.unwrap_or(0) * 10 + digit as usize)
                    .filter(|longer| *longer < from.captures_len())
                {
                    group = Some(longer);
                    letters.next();
                }
                text += &format!("${{{}}}", group.ok_or("the replacement names a group that does not exist")?);
            }
            '\\' => match letters.next().ok_or("the replacement ends with a backslash")? {
                '$' => text += "$$",
                escaped => text.push(escaped),
            },
            _ => text.push(letter),
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_applies_gives_the_id() {
        let text = r"RULE:[1:$1@$0](.*@B)s/(.*)@B/$1_b/ RULE:[2:$1;$2](j.*;admin)s/[;a]//g RULE:[1:$1@$0](x@A) DEFAULT";
        let rules = Rule::parse_all(text).unwrap();
        let kept = IdRules { rules, default_realm: Some("A".to_owned()), ..IdRules::default() };
        let removed = IdRules { remove_host: true, remove_realm: true, ..kept.clone() };
        for (user, long, short) in [
            ("bob@A", "bob@A", "bob"),
            ("bob/h@A", "bob/h@A", "bob"),
            ("bob@B", "bob_b@B", "bob_b"),
            ("jack/admin@C", "jckdmin/admin@C", "jckdmin"),
            ("bob@BB", "bob@BB", "bob@BB"),
            ("x@A", "x@A", "x@A"),
            ("a/b/c@A", "a/b/c@A", "a/b/c@A"),
            ("bob/h", "bob/h", "bob/h"),
        ] {
            assert_eq!([kept.id_of(user), removed.id_of(user)], [long, short]);
        }
    }

    #[test]
    fn patterns_mean_what_they_mean_in_java() {
        for (rule, id) in [
            (r"(\Qa.b\E-\p{Digit}+)s/\Q.\E/_/", "a_b-12"),
            (r"(\Qa.b-12)", "a.b-12"),
            ("s/.*/x/g", "xx"),
            ("s/[0-9]*/_/g", "_a_._b_-__"),
            (r"s/\<|[\Q-.\E]//g", "ab12"),
            (r"s/(?i)(A)(x)?/$2$1$1/", "aa.b-12"),
        ] {
            let rules = Rule::parse_all(&format!("RULE:[1:$1]{rule}")).unwrap();
            assert_eq!(IdRules { rules, remove_realm: true, ..IdRules::default() }.id_of("a.b-12@R"), id, "{rule}");
        }
        for pattern in ["a*+", "[a&&b]", "[a[b]]", "[[:alpha:]]", r"(a)\1", "(?=a)", "(a*)*", r"\bx", "(?x)a", r"\p{L}"]
        {
            assert!(Rule::parse_all(&format!("RULE:[1:$1]s/{pattern}//")).is_err(), "{pattern}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rule in ["RULE:[1:$1]s/a/b/L", "RULE:[1:$2]", "RULE:[:$1]", "RULE:[1:$1]([)", "RULE:[1:$1]s/a/$1/", "x"] {
            assert!(Rule::parse_all(rule).unwrap_err().starts_with("invalid rule"), "{rule}");
        }
    }
}
