//! Negotiates an export with a client. Pure: options go in, and answers come out.

use super::Export;
use super::wire::{self, ClientOption, Malformed, OptionAnswer};

/// The export and the features that a client has negotiated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NegotiatedExport {
    /// The index of the export.
    pub(super) export: usize,
    /// The client gets structured replies.
    pub(super) is_structured: bool,
    /// The client may request block status.
    pub(super) tells_holes: bool,
}

/// The outcome of the negotiation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NegotiationOutcome {
    /// Requests follow.
    Export(NegotiatedExport),
    /// A TLS handshake follows, and then all options again.
    StartTls,
    /// The client aborts.
    Nothing,
}

pub(super) struct Negotiation<'a> {
    exports: &'a [Export],
    /// The server reveals nothing before TLS has begun.
    needs_tls: bool,
    has_tls: bool,
    has_no_zeroes: bool,
    is_structured: bool,
    /// The export for which the client has selected `base:allocation`.
    holes_of: Option<usize>,
}

impl<'a> Negotiation<'a> {
    pub(super) fn new(exports: &'a [Export], needs_tls: bool, has_no_zeroes: bool) -> Self {
        Self {
            exports,
            needs_tls,
            has_tls: false,
            has_no_zeroes,
            is_structured: false,
            holes_of: None,
        }
    }

    /// Restarts after the TLS handshake. A client that knows TLS wants no zero padding.
    pub(super) fn within_tls(exports: &'a [Export]) -> Self {
        Self {
            has_tls: true,
            ..Self::new(exports, false, true)
        }
    }

    /// Finds an export by name. An empty name selects the export if there is only one.
    fn find(&self, name: &[u8]) -> Option<usize> {
        match name {
            [] if self.exports.len() == 1 => Some(0),
            name => self.exports.iter().position(|export| export.name.as_bytes() == name),
        }
    }

    fn chosen(&self, export: usize) -> NegotiatedExport {
        NegotiatedExport {
            export,
            is_structured: self.is_structured,
            tells_holes: self.is_structured && self.holes_of == Some(export),
        }
    }

    /// Answers an option. An error ends the connection.
    pub(super) fn answer(
        &mut self,
        (number, option): (u32, ClientOption),
        data: &[u8],
        to: &mut Vec<u8>,
    ) -> Result<Option<NegotiationOutcome>, Malformed> {
        let mut reply = |answer, data: &[u8]| wire::option_reply(number, answer, data, to);
        match option {
            ClientOption::Abort => {
                reply(OptionAnswer::Ack, &[]);
                return Ok(Some(NegotiationOutcome::Nothing));
            }
            ClientOption::StartTls if self.needs_tls && data.is_empty() => {
                reply(OptionAnswer::Ack, &[]);
                return Ok(Some(NegotiationOutcome::StartTls));
            }
            // The protocol has no other way to refuse this one.
            ClientOption::ExportName if self.needs_tls => return Err(Malformed("it does not begin TLS")),
            _ if self.needs_tls => reply(OptionAnswer::TlsRequired, &[]),
            ClientOption::ExportName => {
                let export = self
                    .find(data)
                    .ok_or(Malformed("it wants an export that is not there"))?;
                let flags = wire::flags(self.is_structured);
                let size = self.exports[export].disk.size();
                to.extend(wire::export_name_reply(size, flags, self.has_no_zeroes));
                return Ok(Some(NegotiationOutcome::Export(self.chosen(export))));
            }
            ClientOption::List if data.is_empty() => {
                for export in self.exports {
                    let name = export.name.as_bytes();
                    let named = [&(name.len() as u32).to_be_bytes()[..], name].concat();
                    reply(OptionAnswer::Server, &named);
                }
                reply(OptionAnswer::Ack, &[]);
            }
            ClientOption::StructuredReply if data.is_empty() => {
                self.is_structured = true;
                reply(OptionAnswer::Ack, &[]);
            }
            ClientOption::Info | ClientOption::Go => {
                let Ok(name) = wire::export(data) else {
                    reply(OptionAnswer::Invalid, &[]);
                    return Ok(None);
                };
                let Some(export) = self.find(name) else {
                    reply(OptionAnswer::Unknown, &[]);
                    return Ok(None);
                };
                let size = self.exports[export].disk.size();
                for info in wire::infos(size, wire::flags(self.is_structured)) {
                    reply(OptionAnswer::Info, &info);
                }
                reply(OptionAnswer::Ack, &[]);
                if option == ClientOption::Go {
                    return Ok(Some(NegotiationOutcome::Export(self.chosen(export))));
                }
            }
            ClientOption::ListMetaContext | ClientOption::SetMetaContext => {
                let sets = option == ClientOption::SetMetaContext;
                if sets {
                    self.holes_of = None;
                }
                let Ok((name, wants)) = wire::contexts(data, !sets) else {
                    reply(OptionAnswer::Invalid, &[]);
                    return Ok(None);
                };
                let Some(export) = self.find(name) else {
                    reply(OptionAnswer::Unknown, &[]);
                    return Ok(None);
                };
                if !self.is_structured {
                    reply(OptionAnswer::Invalid, &[]);
                    return Ok(None);
                }
                if wants {
                    reply(OptionAnswer::MetaContext, &wire::context(sets));
                }
                if wants && sets {
                    self.holes_of = Some(export);
                }
                reply(OptionAnswer::Ack, &[]);
            }
            ClientOption::List | ClientOption::StructuredReply => reply(OptionAnswer::Invalid, &[]),
            ClientOption::StartTls if self.has_tls => reply(OptionAnswer::Invalid, &[]),
            ClientOption::StartTls | ClientOption::Unknown => reply(OptionAnswer::Unsupported, &[]),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use crate::server::tests::bytes;
    use crate::wire as client;

    /// The kinds of the replies to some options, and how they ended.
    fn said(
        needs_tls: bool,
        options: &[(ClientOption, Vec<u8>)],
    ) -> (Vec<u32>, Result<Option<NegotiationOutcome>, Malformed>) {
        let exports = ["vda", "vdb"].map(|name| Export::new(name, bytes(&[1; 5000])));
        let mut negotiation = Negotiation::new(&exports, needs_tls, true);
        let (mut replies, mut ended) = (Vec::new(), Ok(None));
        for (option, data) in options {
            let mut to = Vec::new();
            ended = negotiation.answer((7, *option), data, &mut to);
            let mut rest = to.as_slice();
            while rest.len() >= 20 && *option != ClientOption::ExportName {
                let length = u32::from_be_bytes(rest[16..20].try_into().unwrap()) as usize;
                replies.push(u32::from_be_bytes(rest[12..16].try_into().unwrap()));
                rest = &rest[20 + length..];
            }
            if !matches!(ended, Ok(None)) {
                break;
            }
        }
        (replies, ended)
    }

    #[test]
    fn a_client_that_asks_for_holes_is_told_of_those_of_its_export() {
        let contexts = |export| client::meta_contexts(export, &["base:allocation"]);
        for (asked, tells_holes) in [("vdb", true), ("vda", false)] {
            let options = [
                (ClientOption::StructuredReply, Vec::new()),
                (ClientOption::SetMetaContext, contexts(asked)),
                (ClientOption::Go, client::go("vdb", true)),
            ];
            let (replies, ended) = said(false, &options);
            assert_eq!(replies, [1, 4, 1, 3, 3, 1]);
            let chosen = NegotiatedExport {
                export: 1,
                is_structured: true,
                tells_holes,
            };
            assert_eq!(ended, Ok(Some(NegotiationOutcome::Export(chosen))));
        }
    }

    #[test]
    fn nothing_is_told_before_tls() {
        let options = [
            (ClientOption::List, Vec::new()),
            (ClientOption::Go, client::go("vda", true)),
            (ClientOption::StartTls, Vec::new()),
        ];
        let (replies, ended) = said(true, &options);
        assert_eq!(replies, [0x8000_0005, 0x8000_0005, 1]);
        assert_eq!(ended, Ok(Some(NegotiationOutcome::StartTls)));
        assert!(said(true, &[(ClientOption::ExportName, b"vda".to_vec())]).1.is_err());
    }

    #[test]
    fn a_second_starttls_is_invalid_and_a_listed_context_has_no_id() {
        let mut reply = Vec::new();
        let answered = Negotiation::within_tls(&[]).answer((5, ClientOption::StartTls), &[], &mut reply);
        assert!(matches!(answered, Ok(None)));
        assert_eq!(reply[12..16], (OptionAnswer::Invalid as u32).to_be_bytes());
        assert_eq!(wire::context(false)[..4], [0; 4]);
        assert_ne!(wire::context(true)[..4], [0; 4]);
    }

    #[test]
    fn what_is_not_there_or_makes_no_sense_is_refused_and_the_client_may_go_on() {
        let options = [
            (ClientOption::Go, client::go("vdc", true)),
            // Two exports have no default.
            (ClientOption::Go, client::go("", true)),
            (ClientOption::Info, vec![0, 0]),
            (
                ClientOption::SetMetaContext,
                client::meta_contexts("vda", &["base:allocation"]),
            ),
            (ClientOption::Unknown, Vec::new()),
            (ClientOption::StartTls, Vec::new()),
            (ClientOption::Abort, Vec::new()),
        ];
        let (replies, ended) = said(false, &options);
        let [unsupported, invalid, unknown] = [1, 3, 6].map(|error| 0x8000_0000 + error);
        let expected = [unknown, unknown, invalid, invalid, unsupported, unsupported, 1];
        assert_eq!(
            (replies.as_slice(), ended),
            (&expected[..], Ok(Some(NegotiationOutcome::Nothing)))
        );
        let old = said(false, &[(ClientOption::ExportName, b"vda".to_vec())]).1;
        assert!(matches!(
            old,
            Ok(Some(NegotiationOutcome::Export(NegotiatedExport { export: 0, .. })))
        ));
    }
}
