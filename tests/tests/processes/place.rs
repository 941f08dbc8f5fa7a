//! The addresses of a test's processes.

/// Where a node is.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) ip: String,
    /// The network namespace that it runs in; none: ours.
    pub(crate) namespace: Option<String>,
}

impl Place {
    /// A loopback address that no other test that runs now has.
    pub(crate) fn loopback(number: usize) -> Self {
        let process = std::process::id();
        Self {
            ip: format!("127.{}.{}.{number}", 64 + (process >> 8) % 128, process % 256),
            namespace: None,
        }
    }

    /// The loopback address of a worker: by its number if it is named like `w1`, and otherwise by its letters.
    pub(crate) fn of_worker(name: &str) -> Self {
        let by_letters = 50 + name.bytes().map(usize::from).sum::<usize>() % 50;
        Self::loopback(100 + name.trim_start_matches('w').parse().unwrap_or(by_letters))
    }
}
