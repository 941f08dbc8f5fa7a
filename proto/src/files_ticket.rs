//! Tickets for file-level restore. A caller presents one to the worker that has opened the point.
//!
//! The coordinator issues a ticket to any caller who may restore, and stores nothing for it. Coordinator and worker share a secret for each such job.
//! With it, the worker authenticates the ticket and its holder's name.
//!
//! ```text
//! expires u64 BE, milliseconds since 1970 · HMAC-SHA-256 of all but itself, 32 B · who, UTF-8
//! ```

use aws_lc_rs::hmac;

/// Longest name of a ticket's holder, in bytes.
const BY_MAX: usize = 1024;
const TAG: usize = 32;

/// Why a ticket is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The ticket is malformed, or was not signed with this job's secret.
    #[error("this ticket is not for this point")]
    Foreign,
    /// The ticket's expiry time has passed.
    #[error("this ticket has expired; ask for another one, and check the clocks of coordinator and worker")]
    Expired,
}

/// The signed contents of a ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// The expiry time, in Unix milliseconds.
    pub expires_ms: u64,
    /// The holder, as the audit trail names them.
    pub by: String,
}

fn signed(expires: &[u8], by: &[u8]) -> Vec<u8> {
    [expires, by].concat()
}

impl Ticket {
    /// Encodes the ticket and signs it with the job's secret.
    pub fn seal(&self, secret: &[u8; 32]) -> Vec<u8> {
        let expires = self.expires_ms.to_be_bytes();
        let by = &self.by.as_bytes()[..self.by.floor_char_boundary(BY_MAX)];
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let tag = hmac::sign(&key, &signed(&expires, by));
        [expires.as_slice(), tag.as_ref(), by].concat()
    }

    /// Verifies and decodes a ticket. Fails if it is malformed, is for another job, or has expired.
    pub fn open(secret: &[u8; 32], bytes: &[u8], now_ms: u64) -> Result<Self, TicketError> {
        let (expires, rest) = bytes.split_first_chunk::<8>().ok_or(TicketError::Foreign)?;
        let (tag, by) = rest.split_first_chunk::<TAG>().ok_or(TicketError::Foreign)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let signed = signed(expires, by);
        hmac::verify(&key, &signed, tag).map_err(|_| TicketError::Foreign)?;
        let by = std::str::from_utf8(by).map_err(|_| TicketError::Foreign)?;
        let expires_ms = u64::from_be_bytes(*expires);
        if now_ms >= expires_ms {
            return Err(TicketError::Expired);
        }
        Ok(Self {
            expires_ms,
            by: by.to_owned(),
        })
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [7; 32];

    #[test]
    fn a_ticket_counts_for_its_job_until_it_expires() {
        let ticket = Ticket {
            expires_ms: 1000,
            by: String::from("token 5 (Zoë)"),
        };
        let sealed = ticket.seal(&SECRET);
        assert_eq!(Ticket::open(&SECRET, &sealed, 999).unwrap(), ticket);
        assert_eq!(Ticket::open(&SECRET, &sealed, 1000), Err(TicketError::Expired));
        assert_eq!(Ticket::open(&[8; 32], &sealed, 0), Err(TicketError::Foreign));
    }

    #[test]
    fn no_byte_of_a_ticket_can_be_changed_or_left_out() {
        let ticket = Ticket {
            expires_ms: u64::MAX,
            by: "x".repeat(2 * BY_MAX),
        };
        let sealed = ticket.seal(&SECRET);
        assert_eq!(Ticket::open(&SECRET, &sealed, 0).unwrap().by.len(), BY_MAX);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(Ticket::open(&SECRET, &changed, 0), Err(TicketError::Foreign), "{at}");
            assert_eq!(
                Ticket::open(&SECRET, &sealed[..at], 0),
                Err(TicketError::Foreign),
                "{at}"
            );
        }
    }
}
