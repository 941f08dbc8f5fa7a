//! `tresor files find`.

use std::os::unix::ffi::OsStrExt as _;

use futures::TryStreamExt as _;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::FilesFindArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::{Code, Failure};
use tresor_cli_base::screen::Answer;
use tresor_coordinator::view::fields::parse_moment;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::FileKind;

use super::output::FileOutput;
use super::source::{BrowsablePoint, Point, Source, passphrases};
use super::{note_locked, unless_interrupted};

/// How many digits of a point's id each output line shows.
const DIGITS: usize = 12;

#[derive(Serialize)]
struct Hit {
    point: String,
    time: String,
    #[serde(flatten)]
    file: FileOutput,
}

#[derive(Serialize)]
struct FindOutput {
    files: Vec<Hit>,
    /// How many points could not be searched completely.
    incomplete: usize,
}

#[derive(Default)]
struct Hits {
    /// Collected only for JSON. Text output prints each hit at once.
    kept: Vec<Hit>,
    count: usize,
}

impl Hits {
    /// Returns false if the reader has closed standard output.
    fn take(&mut self, app: &App, hit: Hit) -> Result<bool, CliError> {
        self.count += 1;
        if app.screen.is_json() {
            self.kept.push(hit);
            return Ok(true);
        }
        let printed = app.screen.print_line(&line(&hit));
        printed.map_err(CliError::file("write to", "standard output"))
    }
}

/// The last instant of the period that `text` names, such as a day, or its first instant if `is_first`.
fn moment(text: &str, is_first: bool, zone: &TimeZone) -> Result<Timestamp, CliError> {
    let wrong = || CliError::usage(format!("{text:?} is no time; write 2026-11-22 or \"2026-11-22 03:00\""));
    if !is_first {
        return parse_moment(text, zone).ok_or_else(wrong);
    }
    // A date begins at midnight, and a minute with its first second.
    let texts = [format!("{text} 00:00:00"), format!("{text}:00"), text.to_owned()];
    let mut moments = texts.iter().filter_map(|text| parse_moment(text, zone));
    let moment = moments.next().ok_or_else(wrong)?;
    Ok(Timestamp::from_second(moment.as_second()).unwrap_or(moment))
}

pub(super) async fn run(app: &App, args: &FilesFindArgs) -> Result<Answer, CliError> {
    let zone = TimeZone::system();
    let read = |text: Option<&str>, is_first| text.map(|text| moment(text, is_first, &zone)).transpose();
    let since = read(args.since.as_deref(), true)?;
    let until = read(args.until.as_deref(), false)?;
    let passphrases = passphrases(&args.open.passphrase_files)?;
    let source = Source::new(app, &args.open).await?;
    let mut points = source.points_of(app, &args.item).await?;
    points.retain(|point| {
        let time = point.made();
        since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
    });
    if points.is_empty() {
        return Err(CliError::usage(format!(
            "{} has no recovery points in that time",
            human::plain(&args.item)
        )));
    }
    let (mut hits, mut incomplete) = (Hits::default(), 0);
    let (mut has_looked, mut has_reader) = (false, true);
    let looking = async {
        for point in &points {
            let open = match source.open(app, point, &passphrases).await {
                Ok(open) => open,
                Err(error) => {
                    skip(app, point, error)?;
                    incomplete += 1;
                    continue;
                }
            };
            if !std::mem::replace(&mut has_looked, true) {
                note_locked(app, &open.volumes);
            }
            let looked = look(app, (point, &open), args.name.as_bytes(), &mut hits).await;
            match looked {
                Ok(true) => {}
                Ok(false) => {
                    has_reader = false;
                    break;
                }
                Err(error) => {
                    skip(app, point, error)?;
                    incomplete += 1;
                }
            }
        }
        Ok::<_, CliError>(())
    };
    let looked = Box::pin(unless_interrupted(looking)).await;
    looked.doing(|| format!("could not look through the points of {}", human::plain(&args.item)))?;
    let none = hits.count == 0 && has_reader;
    let shown = FindOutput {
        files: hits.kept,
        incomplete,
    };
    if none && incomplete == 0 {
        app.screen
            .note(&format!("no such file in {}", human::many(points.len(), "point")));
    }
    let answer = app.screen.answer(&shown, String::new);
    Ok(answer
        .with_code_if(none, Code::NotFound)
        .with_code_if(incomplete > 0, Code::Damage))
}

/// Searches one point. Returns false if the reader has closed standard output.
async fn look(
    app: &App,
    (point, open): (&Point, &BrowsablePoint),
    name: &[u8],
    hits: &mut Hits,
) -> Result<bool, CliError> {
    let mut entries = open.reader.find(name).await?;
    while let Some(some) = entries.try_next().await? {
        for entry in &some {
            let hit = Hit {
                point: point.id.clone(),
                time: point.time.clone(),
                file: FileOutput::from(entry),
            };
            if !hits.take(app, hit)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn line(hit: &Hit) -> String {
    let point: String = hit.point.chars().take(DIGITS).collect();
    let size = match hit.file.kind {
        FileKind::File => human::size(hit.file.size),
        kind => kind.into(),
    };
    let (time, modified) = (human::plain(&hit.time), hit.file.time());
    format!("{time}  {point}  {size:>9}  {modified}  {}", hit.file.path)
}

/// Reports why a point was skipped. An error that would affect other points too ends the search.
fn skip(app: &App, point: &Point, error: CliError) -> Result<(), CliError> {
    let is_of_point = match error.failure() {
        Failure::Damage | Failure::Vault(Kind::Corrupt) => true,
        Failure::Machine(kind) => kind == Kind::Retry,
        _ => false,
    };
    if !is_of_point {
        return Err(error);
    }
    app.screen.say(&format!("error: {}: {}", point.name(), error.chain()));
    Ok(())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_meant_from_its_first_to_its_last_moment() {
        let berlin = TimeZone::fixed(jiff::tz::offset(1));
        for (text, first, last) in [
            ("2026-11-22", "2026-11-21T23:00:00Z", "2026-11-22T22:59:59.999999999Z"),
            (
                "2026-11-22 03:00",
                "2026-11-22T02:00:00Z",
                "2026-11-22T02:00:59.999999999Z",
            ),
            ("2026-11-22T03:00:05Z", "2026-11-22T03:00:05Z", "2026-11-22T03:00:05Z"),
        ] {
            let moment = |is_first| moment(text, is_first, &berlin).unwrap().to_string();
            assert_eq!((moment(true), moment(false)), (first.to_owned(), last.to_owned()));
        }
        assert!(moment("yesterday", true, &berlin).is_err());
    }
}
