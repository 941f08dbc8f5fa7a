use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{JobId, VaultId};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // An id reads back what it writes.
    let vault = VaultId::random();
    assert_eq!(vault.to_string().parse::<VaultId>()?, vault);

    // An error names what was expected and what was found.
    let error = "twelve".parse::<JobId>().expect_err("it is no number");
    assert_eq!(chain(&error), "\"twelve\" is not a job's number");
    Ok(())
}
