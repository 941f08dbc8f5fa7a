//! Distributes items over target hosts. Pure.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) name: String,
    /// Free bytes in the target directory; none if unknown.
    pub(super) free: Option<u64>,
}

impl Target {
    /// Encodes the target as a form field.
    pub(super) fn text(&self) -> String {
        match self.free {
            Some(free) => format!("{free} {}", self.name),
            None => format!("? {}", self.name),
        }
    }

    pub(super) fn read(text: &str) -> Option<Self> {
        let (free, name) = text.split_once(' ')?;
        Some(Self {
            name: name.to_owned(),
            free: free.parse().ok(),
        })
    }
}

/// Assigns a host to each item, in order. `needs` are the items' sizes, 0 if unknown. Item counts are balanced among hosts with enough space.
/// If no host has space, the one with the fewest assigned bytes gets the item, and its worker reports the shortage.
pub(super) fn share_out<'t>(needs: &[u64], targets: &'t [Target]) -> Vec<&'t str> {
    let mut taken: Vec<(usize, u64)> = vec![(0, 0); targets.len()];
    let mut places = Vec::with_capacity(needs.len());
    for need in needs {
        let has_room = |at: &usize| {
            let bytes = taken[*at].1.saturating_add(*need);
            targets[*at].free.is_none_or(|free| free >= bytes)
        };
        let with_room = (0..targets.len()).filter(has_room).min_by_key(|at| taken[*at].0);
        let Some(at) = with_room.or_else(|| (0..targets.len()).min_by_key(|at| taken[*at].1)) else {
            break;
        };
        taken[at].0 += 1;
        taken[at].1 = taken[at].1.saturating_add(*need);
        places.push(targets[at].name.as_str());
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str, free: Option<u64>) -> Target {
        Target {
            name: name.to_owned(),
            free,
        }
    }

    #[test]
    fn each_host_gets_as_many_as_it_has_room_for() {
        let targets = [target("a", Some(100)), target("b", Some(40)), target("c", None)];
        assert_eq!(
            share_out(&[30, 30, 30, 30, 30, 30], &targets),
            ["a", "b", "c", "a", "c", "a"]
        );
        // Where nobody has room, a worker says so.
        let small = [target("a", Some(1)), target("b", Some(1))];
        assert_eq!(share_out(&[30, 10, 10], &small), ["a", "b", "b"]);
        assert!(share_out(&[30], &[]).is_empty());
    }

    #[test]
    fn a_form_remembers_hosts_and_their_room() {
        for known in [target("kvm-7", Some(5 << 40)), target("a host", None)] {
            assert_eq!(Target::read(&known.text()), Some(known));
        }
        assert_eq!(Target::read("nonsense"), None);
    }
}
