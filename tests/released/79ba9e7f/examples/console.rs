use tresor_console::report::audit::Fold;
use tresor_console::report::window::Window;
use tresor_proto::v1::AuditEntry;

fn main() -> Result<(), String> {
    // A report covers a time window.
    let now = "2026-11-22T10:30:00Z".parse().map_err(|_| "no time")?;
    let window = Window::new(Some("2026-11-21"), None, None, now)?;

    // Feed it the cluster's entries, newest first. It returns false once they are older than the window.
    let mut fold = Fold::new(window, usize::MAX);
    let entry = |time: &str| AuditEntry {
        time: time.to_owned(),
        actor: String::from("ops"),
        ..AuditEntry::default()
    };
    assert!(fold.entry(entry("2026-11-22T08:00:00Z")));
    assert!(!fold.entry(entry("2026-11-20T08:00:00Z")));
    Ok(())
}
