//! Words a change of access for the command line and the console.

use tresor_vocabulary::values::AccessChange;

use crate::v1;

impl v1::ChangedAccess {
    #[doc(hidden)]
    pub fn sentence(&self) -> String {
        let (who, vaults) = (&self.who, self.vaults.join(" and "));
        match self.change() {
            Some(AccessChange::Gains) => format!("{who} gains access, in vault {vaults}"),
            Some(AccessChange::Loses) => format!("{who} loses access"),
            Some(AccessChange::Keeps) | None => format!("{who} keeps access, in vault {vaults}"),
        }
    }
}
