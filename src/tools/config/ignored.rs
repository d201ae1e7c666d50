//! Tells the operator about the keys that have no effect.

use super::ensemble::{MemberLine, is_member_key};
use super::error::{ConfigError, ErrorKind};
use super::keys::{self, Effect};
use super::notices::{Notice, NoticeKind};
use super::settings::Settings;
use super::spelling;

/// Adds a notice for each key that has no effect on this server.
pub(super) fn notice(settings: &mut Settings, is_standalone: bool) {
    let mut notices = Vec::new();
    // Java's syntax allows an empty key. Skip it, because the notice would have no key to show.
    for (name, setting) in settings.iter().filter(|(name, _)| !name.is_empty()) {
        let effect = match keys::find(name) {
            Some(key) if key.is_for_ensemble && is_standalone => Effect::NoneUnlessFalse(NoticeKind::EnsembleOnly),
            _ => keys::effect(name),
        };
        let kind = match effect {
            Effect::Applied => continue,
            _ if keys::explanation(name) == Some("") => continue,
            Effect::NoneUnlessFalse(_) if setting.value.eq_ignore_ascii_case("false") => continue,
            Effect::None(kind) | Effect::NoneUnlessFalse(kind) => kind,
        };
        let (mut key, place) = (setting.key.clone(), Some(setting.place.clone()));
        let text = match (kind == NoticeKind::Unknown).then(|| spelling::nearest(name)) {
            None => keys::explanation(name).map_or_else(String::new, |why| format!("ignored, {why}")),
            Some(Some(meant)) => format!("ignored, unknown key; did you mean {meant}?"),
            Some(None) => {
                // A password that has slipped into a line of its own looks like a key without a value.
                if setting.value.trim_matches('=').is_empty() {
                    key = format!("the word at {}", setting.place);
                }
                String::new()
            }
        };
        notices.push(Notice { kind, key, place, text });
    }
    settings.notices.extend(notices);
}

/// Adds a notice for each setting that looks like a line of the member list, but is not among its `lines`.
pub(super) fn notice_members(settings: &mut Settings, lines: &[MemberLine]) {
    let is_stray =
        |name: &str| is_member_key(name) && keys::find(name).is_some() && lines.iter().all(|it| it.key != name);
    let stray: Vec<_> = settings.iter().filter(|(name, _)| is_stray(name)).map(|(_, it)| it.clone()).collect();
    for setting in stray {
        settings.adjusted(
            &setting,
            "ignored, as in Apache's server; list members in zoo.cfg, without the prefix zookeeper.",
        );
    }
}

/// If `error` is about a missing key that the operator seems to have misspelled, points it to the misspelled line.
pub(super) fn explain(error: ConfigError, settings: &Settings) -> ConfigError {
    let Some(wanted) = error.key.clone().filter(|_| error.kind == ErrorKind::Missing) else { return error };
    let is_meant = |name: &str| {
        keys::effect(name) == Effect::None(NoticeKind::Unknown) && spelling::nearest(name).as_ref() == Some(&wanted)
    };
    let Some((_, typo)) = settings.iter().find(|(name, _)| is_meant(name)) else { return error };
    ConfigError { advice: format!("did you mean {wanted} instead of {}?", typo.key), ..error }
        .at(Some(typo.place.clone()))
}
