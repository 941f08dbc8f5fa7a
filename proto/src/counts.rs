//! Converts an attempt's counters to and from their two messages: one from workers, and one for API clients.

use tresor_vocabulary::counts::{Counts, Requests};

use crate::v1;

macro_rules! travels_as {
    ($($message:ident),*) => {$(
        impl From<Counts> for v1::$message {
            fn from(counts: Counts) -> Self {
                // Neither conversion has a `..`, so the compiler demands every new counter.
                Self {
                    bytes_read: counts.bytes_read,
                    bytes_new: counts.bytes_new,
                    bytes_stored: counts.bytes_stored,
                    bytes_logical: counts.bytes_logical,
                    took_ms: counts.took_ms,
                    chunks_new: counts.chunks_new,
                    chunks_known: counts.chunks_known,
                    segments_inherited: counts.segments_inherited,
                    lookups: counts.lookups,
                    packs: counts.packs,
                    bytes_data: counts.bytes_data,
                    bytes_scrambled: counts.bytes_scrambled,
                    bytes_rewritten: counts.bytes_rewritten,
                    puts: counts.requests.put,
                    gets: counts.requests.get,
                    heads: counts.requests.head,
                    lists: counts.requests.list,
                    deletes: counts.requests.delete,
                }
            }
        }

        impl From<v1::$message> for Counts {
            fn from(message: v1::$message) -> Self {
                Self {
                    bytes_read: message.bytes_read,
                    bytes_new: message.bytes_new,
                    bytes_stored: message.bytes_stored,
                    bytes_logical: message.bytes_logical,
                    took_ms: message.took_ms,
                    chunks_new: message.chunks_new,
                    chunks_known: message.chunks_known,
                    segments_inherited: message.segments_inherited,
                    lookups: message.lookups,
                    packs: message.packs,
                    bytes_data: message.bytes_data,
                    bytes_scrambled: message.bytes_scrambled,
                    bytes_rewritten: message.bytes_rewritten,
                    requests: Requests {
                        put: message.puts,
                        get: message.gets,
                        head: message.heads,
                        list: message.lists,
                        delete: message.deletes,
                    },
                }
            }
        }
    )*};
}

travels_as!(Counts, JobCounts);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_survives_the_way_to_whoever_waits() {
        let said = v1::Counts {
            bytes_read: 1,
            bytes_new: 2,
            bytes_stored: 3,
            bytes_logical: 4,
            took_ms: 5,
            chunks_new: 6,
            chunks_known: 7,
            bytes_data: 16,
            bytes_scrambled: 17,
            bytes_rewritten: 18,
            segments_inherited: 8,
            lookups: 9,
            packs: 10,
            puts: 11,
            gets: 12,
            heads: 13,
            lists: 14,
            deletes: 15,
        };
        let counts = Counts::from(said);
        assert_eq!(v1::Counts::from(counts), said);
        assert_eq!(Counts::from(v1::JobCounts::from(counts)), counts);
    }
}
