//! Applies the field mask of an update to the present settings. Pure.

use tresor_proto::v1;

use super::error::{RequestError, shown};

/// Copies the named fields. The pattern has no `..`, so a new field of the message does not compile without its name here.
macro_rules! masked {
    ($type:ident: $present:ident, $asked:ident, $mask:ident; $($field:ident)*) => {{
        let v1::$type { $($field),* } = $asked;
        // A name that is repeated must not copy its field each time.
        for name in std::collections::BTreeSet::from_iter($mask) {
            match name.strip_prefix("spec.").unwrap_or(name) {
                $(stringify!($field) => $present.$field.clone_from($field),)*
                _ => {
                    let rule = format!("{:?} is not one of {}", shown(name), [$(stringify!($field)),*].join(", "));
                    return Err(RequestError::invalid("update_mask", rule));
                }
            }
        }
    }};
}

pub fn policy(
    mut present: v1::PolicySpec,
    asked: &v1::PolicySpec,
    mask: &[String],
) -> Result<v1::PolicySpec, RequestError> {
    masked!(PolicySpec: present, asked, mask; name schedule zone windows jitter retention priority late_after together drills copies);
    Ok(explicit(present))
}

/// Spells out the fields that a request leaves unchanged if they are empty.
pub(crate) fn explicit(spec: v1::PolicySpec) -> v1::PolicySpec {
    let off = || v1::DrillSchedule {
        every: String::from("off"),
        ..Default::default()
    };
    v1::PolicySpec {
        together: tresor_proto::some(spec.together).unwrap_or_else(|| String::from("none")),
        drills: Some(spec.drills.unwrap_or_else(off)),
        copies: Some(spec.copies.unwrap_or_default()),
        ..spec
    }
}

pub fn item(mut present: v1::ItemSpec, asked: &v1::ItemSpec, mask: &[String]) -> Result<v1::ItemSpec, RequestError> {
    masked!(ItemSpec: present, asked, mask; name vault policy host worker_labels labels disks allow_live allow_backing machine);
    Ok(present)
}
