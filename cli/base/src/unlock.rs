//! Unlocks vaults without the home's key files: with a secret from the command line, a passphrase file, or a terminal prompt.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use rustix::process::{Signal, getpid, kill_process};
use tresor_coordinator::lead::key_access;
use tresor_storage::keys::{Key, KeyError, KeyFile, ManagedSecret, RecoveryKit, Unlock, managed_secrets};
use tresor_storage::text;
use tresor_storage::vault::revisions::Revisions;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::key_manager::{KeyManagers, ManagedKey};
use tresor_vocabulary::seeded::test_switch;
use tresor_worker::home::{OpenVault, UnlockSource};
use zeroize::Zeroizing;

use crate::args::GlobalArgs;
use crate::config::{Origin, Settings, read_bytes};
use crate::error::CliError;
use crate::screen::Screen;

/// Most calls to key managers for one vault, however many slots its store shows.
const UNWRAPS_MAX: usize = 4;
/// How long a command reuses an unwrapped secret.
const UNWRAPPED_FOR: Duration = Duration::from_secs(60);

/// The milliseconds between two unwraps of a key. A test of a revocation cannot wait an hour.
pub fn key_check_ms() -> u64 {
    let text = test_switch("KEY_CHECK_MS").unwrap_or_default();
    text.parse().unwrap_or(key_access::CHECK_MS).min(key_access::CHECK_MS)
}

/// A secret, its wrapped form, and when which key manager unwrapped it.
type Unwrapped = (Key, ManagedSecret, Instant, ManagedKey);

/// The sources of secrets that the caller named.
#[derive(Clone)]
pub struct Secrets {
    key_file: Option<PathBuf>,
    recovery_kit: Option<PathBuf>,
    key_manager: Option<ManagedKey>,
    programs: KeyManagers,
    home: PathBuf,
    /// The last unwrapped secret, cached because several steps of a command open the same vault.
    unwrapped: Arc<Mutex<Option<Unwrapped>>>,
    /// The flag says whether an option of this command named the file. Then no other secret is tried.
    passphrase_file: Option<(PathBuf, bool)>,
    can_ask: bool,
    /// The last typed passphrase, cached because several steps of a command open the same vault.
    typed: Arc<Mutex<Option<CachedPassphrase>>>,
    screen: Screen,
}

struct CachedPassphrase {
    vault: String,
    passphrase: Zeroizing<String>,
}

impl Secrets {
    pub fn new(args: &GlobalArgs, settings: &Settings, screen: &Screen) -> Self {
        let named = matches!(settings.passphrase_file.origin, Origin::Option(_));
        Self {
            key_file: args.key_file.clone(),
            recovery_kit: args.recovery_kit.clone(),
            key_manager: args.key_manager.clone(),
            programs: settings.key_managers.value.clone(),
            home: settings.home.value.clone(),
            unwrapped: Arc::default(),
            passphrase_file: settings.passphrase_file.value.clone().map(|path| (path, named)),
            can_ask: screen.can_ask(),
            typed: Arc::default(),
            screen: screen.clone(),
        }
    }

    /// A passphrase for a new slot, from `file` or typed twice. `option` is the name of the option for such a file.
    pub fn new_passphrase(&self, file: Option<&Path>, what: &str, option: &str) -> Result<Zeroizing<String>, CliError> {
        if let Some(path) = file {
            let passphrase = PassphraseForms::load(path)?.to_make;
            if passphrase.trim() != passphrase.as_str() {
                self.screen.say(&format!(
                    "warning: the passphrase in {} begins or ends with a blank, which you also have to type",
                    path.display()
                ));
            }
            if let Some(odd) = text::look_alike(passphrase.trim()) {
                self.screen.say(&format!(
                    "warning: the passphrase in {} contains {odd}, which looks like another character or like nothing, but you have to type it",
                    path.display()
                ));
            }
            return Ok(passphrase);
        }
        if !self.can_ask {
            return Err(CliError::usage_hint(
                format!("no passphrase for {what}, and no terminal to ask for it"),
                format!("write the passphrase into the first line of a file, and use {option} FILE"),
            ));
        }
        let first = ask(&format!("New passphrase for {what}: "))?;
        if *ask("Repeat it: ")? != *first {
            return Err(CliError::usage("the two passphrases differ"));
        }
        Ok(first)
    }

    pub fn without_asking(&self) -> Self {
        Self {
            can_ask: false,
            ..self.clone()
        }
    }

    pub(crate) fn is_explicit(&self) -> bool {
        self.key_file.is_some() || self.recovery_kit.is_some() || matches!(self.passphrase_file, Some((_, true)))
    }

    /// Whether the command can open vaults without a prompt.
    pub fn is_at_hand(&self) -> bool {
        self.is_explicit() || self.passphrase_file.is_some()
    }

    pub fn key_file(&self) -> Option<&Path> {
        self.key_file.as_deref()
    }

    pub fn has_kit(&self) -> bool {
        self.recovery_kit.is_some()
    }

    /// The kit that `--recovery-kit` names.
    pub fn kit(&self) -> Result<Option<RecoveryKit>, KeyError> {
        let load = |path: &PathBuf| {
            RecoveryKit::from_text(&text::decode(&read(path)?)).map_err(|error| match error {
                KeyError::File(what, why) => KeyError::File(format!("{what} {}", path.display()), why),
                error => error,
            })
        };
        self.recovery_kit.as_ref().map(load).transpose()
    }

    pub fn key_manager(&self) -> Option<&ManagedKey> {
        self.key_manager.as_ref()
    }

    /// Also tries this key manager.
    #[must_use]
    pub fn with_manager(&self, key_manager: &ManagedKey) -> Self {
        Self {
            key_manager: Some(key_manager.clone()),
            ..self.clone()
        }
    }

    /// Pairs key managers with the wrapped secrets that they may unwrap. ◆ Program and key come from the command or the home, never from the store.
    pub fn managed_slots(&self, vault: VaultId, revisions: &Revisions) -> Vec<(ManagedKey, ManagedSecret)> {
        let secrets = managed_secrets(vault, &revisions.objects);
        let mut managers = Vec::from_iter(self.key_manager.clone());
        managers.extend(tresor_worker::home::key_managers(&self.home, vault));
        managers.dedup();
        let mut pairs = Vec::from_iter(
            managers
                .iter()
                .flat_map(|manager| secrets.iter().map(|secret| (manager.clone(), secret.clone()))),
        );
        // Another host may know the same key by another name.
        pairs.sort_by_key(|(manager, secret)| manager.to_string() != secret.label);
        pairs.truncate(UNWRAPS_MAX);
        pairs
    }

    /// The key manager that has just given this secret, and its wrapped form.
    pub fn unwrapped_by(&self, unlock: &Unlock) -> Option<(ManagedKey, Vec<u8>)> {
        let (_, secret, _, manager) = self.unwrapped.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        matches!(unlock, Unlock::Managed(..)).then(|| (manager, secret.wrapped.to_vec()))
    }

    /// Stops this command when a key manager's loan ends, as workers stop their jobs.
    pub fn stop_at_revocation(&self, vault: &OpenVault) {
        let Some((manager, wrapped)) = self.unwrapped_by(&vault.unlock) else {
            return;
        };
        let (programs, vault, pause) = (
            self.programs.clone(),
            vault.vault.id,
            Duration::from_millis(key_check_ms()),
        );
        std::thread::spawn(move || {
            let mut failures = 0;
            while failures < key_access::LOAN_CHECKS {
                std::thread::sleep(pause);
                let answer = programs
                    .unwrap(&manager, vault, &wrapped)
                    .inspect_err(|why| tracing::warn!("{why}"));
                failures = if answer.is_ok() { 0 } else { failures + 1 };
            }
            tracing::error!("stopping, because key manager {manager} no longer gives the key");
            let _ = kill_process(getpid(), Signal::TERM);
        });
    }

    pub fn files(&self) -> Vec<PathBuf> {
        let passphrase = self.passphrase_file.as_ref().map(|(path, _)| path);
        let files = [self.key_file.as_ref(), self.recovery_kit.as_ref(), passphrase];
        files.into_iter().flatten().cloned().collect()
    }

    pub fn passphrase_file(&self) -> Option<&Path> {
        self.passphrase_file.as_ref().map(|(path, _)| path.as_path())
    }
}

fn ask(prompt: &str) -> Result<Zeroizing<String>, KeyError> {
    let asked = rpassword::prompt_password(prompt).map(Zeroizing::new);
    asked.map_err(|source| KeyError::Io("ask on", String::from("the terminal"), source))
}

/// Adds the NFC and NFD forms of each text. Keyboards, editors and web pages encode accents differently, and the difference is invisible.
fn with_spellings(mut texts: Vec<Zeroizing<String>>) -> Vec<Zeroizing<String>> {
    let (composed, decomposed) = (
        ComposingNormalizerBorrowed::new_nfc(),
        DecomposingNormalizerBorrowed::new_nfd(),
    );
    for text in texts.clone() {
        // Reserve the full capacity, because a reallocation would leave copies of the secret in memory.
        let [mut one, mut other] = [(); 2].map(|()| Zeroizing::new(String::with_capacity(text.len() * 3)));
        one.extend(composed.normalize_iter(text.chars()));
        other.extend(decomposed.normalize_iter(text.chars()));
        for spelling in [one, other] {
            if !texts.contains(&spelling) {
                texts.push(spelling);
            }
        }
    }
    texts
}

/// The passphrase in the first line of a file.
///
/// Editors add invisible characters: a byte order mark, a space, another line ending. Trying several forms lets a re-saved file open its vaults.
/// It also covers a file whose invisible characters once became part of the passphrase.
struct PassphraseForms {
    /// The decoded first line, with its spaces. New key slots use this form.
    to_make: Zeroizing<String>,
    /// The forms to try, in order: the exact bytes, the decoded line, the trimmed line, and their NFC and NFD forms.
    to_open: Vec<Zeroizing<String>>,
}

impl PassphraseForms {
    fn load(path: &Path) -> Result<Self, KeyError> {
        Self::of(&read(path)?).map_err(|why| KeyError::File(path.display().to_string(), why.to_owned()))
    }

    fn of(bytes: &[u8]) -> Result<Self, &'static str> {
        let decoded = text::decode(bytes);
        let seen = decoded.split(['\n', '\r']).next().unwrap_or_default();
        let as_it_is = std::str::from_utf8(bytes).ok().map(|text| {
            let line = text.split('\n').next().unwrap_or_default();
            line.strip_suffix('\r').unwrap_or(line)
        });
        // Refuse bytes in an unknown encoding. A guess could make a vault that nobody can open.
        if as_it_is.is_none() && seen.contains(char::REPLACEMENT_CHARACTER) {
            return Err("its first line is neither UTF-8 nor UTF-16: save it as UTF-8");
        }
        let mut to_open: Vec<Zeroizing<String>> = Vec::new();
        for reading in as_it_is.into_iter().chain([seen, seen.trim()]) {
            if !reading.is_empty() && to_open.iter().all(|known| known.as_str() != reading) {
                to_open.push(Zeroizing::new(reading.to_owned()));
            }
        }
        if to_open.is_empty() {
            return Err("its first line is empty");
        }
        Ok(Self {
            to_make: Zeroizing::new(seen.to_owned()),
            to_open: with_spellings(to_open),
        })
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, KeyError> {
    let shown = path.display().to_string();
    read_bytes(path).map_err(|error| match error {
        CliError::File(_, _, source) if matches!(source.kind(), ErrorKind::IsADirectory | ErrorKind::InvalidData) => {
            KeyError::File(shown, source.to_string())
        }
        CliError::File(doing, _, source) => KeyError::Io(doing, shown, source),
        other => KeyError::File(shown, other.chain()),
    })
}

impl UnlockSource for Secrets {
    fn explicit(&self, vault: VaultId) -> Result<Vec<Unlock>, KeyError> {
        if let Some(path) = &self.key_file {
            return Ok(vec![KeyFile::load(path, Some(vault))?.unlock()]);
        }
        if let Some((path, kit)) = self.recovery_kit.as_ref().zip(self.kit()?) {
            if kit.vault != vault {
                let why = format!("it belongs to vault {}, but this is vault {vault}", kit.vault);
                return Err(KeyError::Wrong(
                    format!("recovery kit {} ({why})", path.display()),
                    vault.to_string(),
                ));
            }
            return Ok(vec![kit.unlock()]);
        }
        match &self.passphrase_file {
            Some((path, true)) => Ok(PassphraseForms::load(path)?
                .to_open
                .into_iter()
                .map(Unlock::Passphrase)
                .collect()),
            _ => Ok(Vec::new()),
        }
    }

    fn passphrase(&self, vault: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        match &self.passphrase_file {
            Some((path, _)) => Ok(PassphraseForms::load(path)?.to_open),
            None if self.can_ask => {
                // The cached value is replaced in one step, so a poisoned lock is harmless.
                let mut last = self.typed.lock().unwrap_or_else(PoisonError::into_inner);
                let passphrase = match &*last {
                    Some(typed) if typed.vault == vault => typed.passphrase.clone(),
                    _ => ask(&format!("Passphrase of vault {vault}: "))?,
                };
                *last = Some(CachedPassphrase {
                    vault: vault.to_owned(),
                    passphrase: passphrase.clone(),
                });
                Ok(with_spellings(vec![passphrase]))
            }
            None => Ok(Vec::new()),
        }
    }

    fn for_revisions(&self, vault: VaultId, revisions: &Revisions) -> Result<Vec<Unlock>, KeyError> {
        let (slots, mut first_error) = (self.managed_slots(vault, revisions), None);
        let mut last = self.unwrapped.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(_, known, at, _)| {
            at.elapsed() > UNWRAPPED_FOR || slots.iter().all(|(_, secret)| secret != known)
        });
        for (manager, secret) in slots {
            if last.is_none() {
                match self.programs.unwrap(&manager, vault, &secret.wrapped) {
                    Ok(key) => *last = Some((Key::from_bytes(*key), secret, Instant::now(), manager)),
                    Err(why) => drop(first_error.get_or_insert(why)),
                }
            }
        }
        match (last.clone(), first_error) {
            (Some((key, secret, ..)), _) => Ok(vec![Unlock::Managed(key, secret)]),
            (None, Some(why)) if self.passphrase_file.is_none() => Err(KeyError::Manager(why)),
            (None, _) => Ok(Vec::new()),
        }
    }

    fn origin(&self) -> Option<String> {
        if let Some(path) = &self.key_file {
            return Some(format!("key file {}", path.display()));
        }
        if let Some(path) = &self.recovery_kit {
            return Some(format!("recovery kit {}", path.display()));
        }
        let (path, _) = self.passphrase_file.as_ref()?;
        let odd = PassphraseForms::load(path).ok();
        let odd = odd.and_then(|readings| text::look_alike(&readings.to_make));
        let odd = odd.map_or_else(String::new, |odd| format!(", which contains {odd},"));
        Some(format!("the passphrase in {}{odd}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use tresor_vocabulary::failure::Kind;

    fn readings(bytes: &[u8]) -> Option<(String, Vec<String>)> {
        let PassphraseForms { to_make, to_open } = PassphraseForms::of(bytes).ok()?;
        Some((
            to_make.to_string(),
            to_open.iter().map(|text| text.to_string()).collect(),
        ))
    }

    #[test]
    fn a_passphrase_is_the_first_line_and_nothing_of_it_is_trimmed_before_that_was_tried() {
        for (bytes, to_make, to_open) in [
            (&b"x"[..], "x", &["x"][..]),
            (b"x\r\nrest", "x", &["x"]),
            (b" two words \nrest", " two words ", &[" two words ", "two words"]),
            (b"x\ry", "x", &["x\ry", "x"]),
            (b"\xef\xbb\xbfx\r\n", "x", &["\u{feff}x", "x"]),
            (b"\xff\xfex\0 \0\r\0\n\0", "x ", &["x ", "x"]),
            (b"x\0\n\0", "x", &["x\0", "x"]),
            (
                "schl\u{fc}ssel\n".as_bytes(),
                "schl\u{fc}ssel",
                &["schl\u{fc}ssel", "schlu\u{308}ssel"],
            ),
            (
                "schlu\u{308}ssel\n".as_bytes(),
                "schlu\u{308}ssel",
                &["schlu\u{308}ssel", "schl\u{fc}ssel"],
            ),
        ] {
            let (made, opened) = readings(bytes).unwrap();
            let opened: Vec<&str> = opened.iter().map(String::as_str).collect();
            assert_eq!((made.as_str(), &opened[..]), (to_make, to_open), "{bytes:x?}");
        }
        for bytes in [&b"\nx"[..], b"", b"\r\nx", b"schl\xfcssel\n"] {
            assert_eq!(readings(bytes), None, "{bytes:x?}");
        }
    }

    #[test]
    fn an_error_names_the_file_and_what_nobody_sees_in_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("word");
        std::fs::write(&path, "correct\u{a0}horse\n").unwrap();
        let passphrase = Secrets {
            key_manager: None,
            programs: KeyManagers::default(),
            home: PathBuf::new(),
            unwrapped: Arc::default(),
            key_file: None,
            recovery_kit: None,
            passphrase_file: Some((path.clone(), true)),
            can_ask: false,
            typed: Arc::default(),
            screen: Screen::new(true, false),
        };
        let origin = format!("the passphrase in {}, which contains U+00A0,", path.display());
        assert_eq!(passphrase.origin(), Some(origin));

        let kit = Secrets {
            recovery_kit: Some(path.clone()),
            ..passphrase
        };
        let error = kit.explicit(VaultId([1; 16])).err().unwrap().to_string();
        assert!(
            error.starts_with(&format!("recovery kit {}: ", path.display())),
            "{error}"
        );
    }

    #[test]
    fn a_file_that_is_none_is_no_store_that_does_not_answer() {
        let folder = tempfile::tempdir().unwrap();
        for path in [folder.path(), Path::new("/dev/zero")] {
            let error = PassphraseForms::load(path).err().unwrap();
            assert_eq!(error.kind(), Kind::Denied, "{error}");
        }
    }
}
