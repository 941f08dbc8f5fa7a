use std::time::Duration;

use tresor_coordinator::schedule::Calendar;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nightly = Calendar {
        schedule: "daily 02:30".parse()?,
        zone: String::from("Europe/Berlin"),
        jitter: Duration::ZERO,
        windows: None,
    };
    assert_eq!(nightly.words(), "every day at 02:30 Europe/Berlin");

    // On the 29th of March, clocks in Berlin go from 02:00 to 03:00. So there is no 02:30, and the backup begins at 03:00.
    let compiled = nightly.compile("2026-01-01T00:00:00Z".parse()?)?;
    let next = compiled.next_after("2026-03-28T12:00:00Z".parse()?);
    let next = next.expect("each night is followed by another");
    assert_eq!(next.to_string(), "2026-03-29T01:00:00Z");
    Ok(())
}
