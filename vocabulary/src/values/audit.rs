//! The actions of the audit trail.

closed_set! {
    /// What an audit entry records. The trail's hashes cover these words.
    AuditAction {
        AcceptChange = "accept change",
        AddChannel = "add channel",
        AddCoordinator = "add coordinator",
        AddRule = "add rule",
        AddStandby = "add standby",
        AddStore = "add store",
        AddVault = "add vault",
        AddWorker = "add worker",
        AdoptPoints = "adopt points",
        AdoptReplica = "adopt replica",
        AllowGroup = "allow group",
        ApplyPlan = "apply plan",
        ApproveRequest = "approve request",
        BackUpCluster = "back up cluster",
        BecomeStandby = "become standby",
        BelieveClock = "believe clock",
        CancelJob = "cancel job",
        CancelRun = "cancel run",
        ChangeItem = "change item",
        ChangeKeys = "change keys",
        ChangePolicy = "change policy",
        ChangeStore = "change store",
        CheckKeys = "check keys",
        CheckLocks = "check locks",
        CheckPlan = "check plan",
        ClaimVault = "claim vault",
        CommitFailover = "commit failover",
        CompareDates = "compare dates",
        Complete = "complete",
        ConfirmClock = "confirm clock",
        ConfirmKeyCopy = "confirm copy of cluster.key",
        ConfirmFencingAndStartFailover = "confirm fencing and start failover",
        ConfirmSingleKey = "confirm single key",
        ContinueRun = "continue run",
        CopyToStore = "copy to store",
        CountListOfPacks = "count list of packs",
        CreateJoinToken = "create join token",
        CreatePolicy = "create policy",
        CreateToken = "create token",
        DataDeleted = "data deleted",
        DataOfPointsDeleted = "data of points deleted",
        DataOfPointsMarkedAsDeleted = "data of points marked as deleted",
        DatePoints = "date points",
        DeclineMachine = "decline machine",
        DeleteData = "delete data",
        DeleteDataOfStore = "delete data of store",
        DoubtStore = "doubt store",
        DrainWorker = "drain worker",
        DrillPlan = "drill plan",
        DropPoints = "drop points",
        EndApprovals = "end approvals",
        EndRun = "end run",
        ExpireLease = "expire lease",
        ExportKey = "export key",
        Fail = "fail",
        FailOver = "fail over",
        ForgetOldDisks = "forget old disks",
        ForgetPoints = "forget points",
        ForgetStandby = "forget standby",
        FoundCluster = "found cluster",
        FoundClusterAgain = "found cluster again",
        FreeSpace = "free space",
        GiveUpPoints = "give up points",
        GiveUpShortPoints = "give up short points",
        GrantSlots = "grant slots",
        HoldLastCleanPoint = "hold last clean point",
        HoldPoint = "hold point",
        ImportKey = "import key",
        IndexKeys = "index keys",
        KeepLog = "keep log",
        Lease = "lease",
        LeaveOut = "leave out",
        ListAudit = "list audit",
        LocateItem = "locate item",
        LockPoint = "lock point",
        LockVault = "lock vault",
        LosePoints = "lose points",
        MaintainPlan = "maintain plan",
        MaintainVersions = "maintain versions",
        MoveVault = "move vault",
        Note = "note",
        NoteCertificates = "note certificates",
        NoteCopied = "note copied",
        DivideJob = "divide job",
        NoteDeleted = "note deleted",
        NoteHosts = "note hosts",
        NoteSent = "note sent",
        NoteStore = "note store",
        NoteTested = "note tested",
        OpenFiles = "open files",
        ProtectItem = "protect item",
        RaiseVersion = "raise version",
        ReadFiles = "read files",
        RecordDrill = "record drill",
        RecordObservation = "record observation",
        RegisterWorker = "register worker",
        RejectRequest = "reject request",
        ReleasePlan = "release plan",
        ReleasePoint = "release point",
        RemoveChannel = "remove channel",
        RemoveCoordinator = "remove coordinator",
        RemoveLimit = "remove limit",
        RemovePlan = "remove plan",
        RemovePoints = "remove points",
        RemovePolicy = "remove policy",
        RemoveRule = "remove rule",
        RemoveStore = "remove store",
        RemoveVault = "remove vault",
        RemoveWorker = "remove worker",
        RepairVersions = "repair versions",
        ReportFindings = "report findings",
        RequireApprovals = "require approvals",
        Rest = "rest",
        RestoreByCommand = "restore by command",
        RetryJob = "retry job",
        RevokeToken = "revoke token",
        ServePoint = "serve point",
        SetCopies = "set copies",
        SetDrills = "set drills",
        SetFreeingOfSpace = "set freeing of space",
        SetLimit = "set limit",
        SetLocks = "set locks",
        SetPrices = "set prices",
        SetZone = "set time zone",
        SetTrust = "set trust",
        SetConnection = "set connection",
        RemoveConnection = "remove connection",
        SetQuota = "set quota",
        SetStorageClass = "set storage class",
        AcceptLoss = "accept loss",
        WaiveRead = "waive read",
        SetSignIn = "set sign-in",
        SignIn = "sign in",
        SignOut = "sign out",
        SingleSignOn = "single sign-on",
        SkipStep = "skip step",
        StartBackup = "start backup",
        StartBackupCopy = "start backup copy",
        MoveItem = "move item",
        StartCatalogue = "start catalogue",
        StartDrill = "start drill",
        StartFailover = "start failover",
        StartPlannedFailover = "start planned failover",
        StartRestore = "start restore",
        StartMassRestore = "start mass restore",
        ChangeMassRestore = "change mass restore",
        StartVerify = "start verify",
        StopExpiry = "stop expiry",
        StopFreeingSpace = "stop freeing space",
        Tell = "tell",
        TransferLead = "transfer lead",
        TryToFreeSpace = "try to free space",
        TurnClockBack = "turn clock back",
        UndeletePoint = "undelete point",
        UndrainWorker = "undrain worker",
        UnlockVault = "unlock vault",
        UnprotectItem = "unprotect item",
        VerifyStore = "verify store",
    }
}

/// How the audit report counts an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditCategory {
    /// Settings changed, or routine work began.
    Change,
    /// Backed-up data left the vault: in a restore, an export, single files or a failover.
    Restore,
    /// Somebody gained or lost access: tokens, sign-ins, approvals, keys and nodes.
    Access,
    /// Points or data were deleted or given up, by a user or by retention.
    Removal,
    /// Somebody read sensitive data of the cluster: the audit trail, or a cluster backup.
    Look,
}

impl AuditAction {
    pub const fn category(self) -> AuditCategory {
        match self {
            Self::ConfirmFencingAndStartFailover
            | Self::OpenFiles
            | Self::ReadFiles
            | Self::RestoreByCommand
            | Self::ServePoint
            | Self::StartFailover
            | Self::StartPlannedFailover
            | Self::StartRestore => AuditCategory::Restore,
            Self::AddCoordinator
            | Self::AddWorker
            | Self::AllowGroup
            | Self::ApproveRequest
            | Self::ChangeKeys
            | Self::CreateJoinToken
            | Self::CreateToken
            | Self::EndApprovals
            | Self::ExportKey
            | Self::ImportKey
            | Self::IndexKeys
            | Self::RejectRequest
            | Self::RemoveCoordinator
            | Self::RemoveWorker
            | Self::RequireApprovals
            | Self::RevokeToken
            | Self::SetConnection
            | Self::RemoveConnection
            | Self::SetTrust
            | Self::SetSignIn
            | Self::SignIn
            | Self::SignOut
            | Self::SingleSignOn => AuditCategory::Access,
            Self::DataDeleted
            | Self::DataOfPointsDeleted
            | Self::DataOfPointsMarkedAsDeleted
            | Self::DeleteData
            | Self::DeleteDataOfStore
            | Self::DropPoints
            | Self::ForgetPoints
            | Self::GiveUpPoints
            | Self::GiveUpShortPoints
            | Self::LosePoints
            | Self::RemovePoints
            | Self::RemoveStore
            | Self::RemoveVault => AuditCategory::Removal,
            Self::BackUpCluster | Self::ListAudit => AuditCategory::Look,
            Self::AcceptChange
            | Self::AddChannel
            | Self::AddRule
            | Self::AddStandby
            | Self::AddStore
            | Self::AddVault
            | Self::AdoptPoints
            | Self::AdoptReplica
            | Self::ApplyPlan
            | Self::BecomeStandby
            | Self::BelieveClock
            | Self::CancelJob
            | Self::CancelRun
            | Self::ChangeItem
            | Self::ChangePolicy
            | Self::ChangeStore
            | Self::CheckKeys
            | Self::CheckLocks
            | Self::CheckPlan
            | Self::ClaimVault
            | Self::CommitFailover
            | Self::CompareDates
            | Self::Complete
            | Self::ConfirmClock
            | Self::ConfirmKeyCopy
            | Self::ConfirmSingleKey
            | Self::ContinueRun
            | Self::CopyToStore
            | Self::CountListOfPacks
            | Self::CreatePolicy
            | Self::DatePoints
            | Self::DeclineMachine
            | Self::DoubtStore
            | Self::DrainWorker
            | Self::DrillPlan
            | Self::EndRun
            | Self::ExpireLease
            | Self::Fail
            | Self::FailOver
            | Self::ForgetOldDisks
            | Self::ForgetStandby
            | Self::FoundCluster
            | Self::FoundClusterAgain
            | Self::FreeSpace
            | Self::GrantSlots
            | Self::HoldLastCleanPoint
            | Self::HoldPoint
            | Self::KeepLog
            | Self::Lease
            | Self::LeaveOut
            | Self::LocateItem
            | Self::LockPoint
            | Self::LockVault
            | Self::MaintainPlan
            | Self::MaintainVersions
            | Self::MoveVault
            | Self::Note
            | Self::NoteCertificates
            | Self::NoteCopied
            | Self::DivideJob
            | Self::NoteDeleted
            | Self::NoteHosts
            | Self::NoteSent
            | Self::NoteStore
            | Self::NoteTested
            | Self::ProtectItem
            | Self::RaiseVersion
            | Self::RecordDrill
            | Self::RecordObservation
            | Self::RegisterWorker
            | Self::ReleasePlan
            | Self::ReleasePoint
            | Self::RemoveChannel
            | Self::RemoveLimit
            | Self::RemovePlan
            | Self::RemovePolicy
            | Self::RemoveRule
            | Self::RepairVersions
            | Self::ReportFindings
            | Self::Rest
            | Self::RetryJob
            | Self::SetCopies
            | Self::SetDrills
            | Self::SetFreeingOfSpace
            | Self::SetLimit
            | Self::SetLocks
            | Self::SetPrices
            | Self::SetZone
            | Self::SetQuota
            | Self::SetStorageClass
            | Self::AcceptLoss
            | Self::WaiveRead
            | Self::SkipStep
            | Self::StartBackup
            | Self::StartBackupCopy
            | Self::MoveItem
            | Self::StartCatalogue
            | Self::StartDrill
            | Self::StartMassRestore
            | Self::ChangeMassRestore
            | Self::StartVerify
            | Self::StopExpiry
            | Self::StopFreeingSpace
            | Self::Tell
            | Self::TransferLead
            | Self::TryToFreeSpace
            | Self::TurnClockBack
            | Self::UndeletePoint
            | Self::UndrainWorker
            | Self::UnlockVault
            | Self::UnprotectItem
            | Self::VerifyStore => AuditCategory::Change,
        }
    }
}
