//! Nodes, tokens, approvals, notification channels and configuration files.

closed_set! {
    /// The state of a worker.
    WorkerState {
        Ready = "ready",
        Drained = "drained",
        /// It has sent no recent heartbeat.
        Silent = "silent",
        /// It has never registered.
        Joined = "joined",
        /// It sends heartbeats, but has a fault.
        Faulty = "faulty",
    }
}

closed_set! {
    /// What a change of an item's owner does to the access of a limited role.
    AccessChange {
        /// The role could not read the item's points, and now it can.
        Gains = "gains",
        /// It can still read some or all of them.
        Keeps = "keeps",
        /// It can read none of them any more.
        Loses = "loses",
    }
}

closed_set! {
    /// How far the cluster trusts a worker.
    TrustLevel {
        /// The worker opens stores itself. It may maintain vaults, and be a gateway.
        Full = "full",
        /// The worker only backs up and restores its own host, through gateways.
        Source = "source",
    }
}

closed_set! {
    /// The part of a worker's host that does not work.
    WorkerFaultKind {
        /// The disk with its data hangs, is full, or refuses writes.
        Disk = "disk",
        /// It fails at a store that works for other workers.
        Store = "store",
        /// It cannot read disks that other workers read.
        Source = "source",
        /// Its libvirt does not answer, or refuses it.
        Hypervisor = "hypervisor",
        /// Other workers do not reach it, or it does not reach them.
        Peers = "peers",
    }
}

closed_set! {
    /// Whether a coordinator counts for the quorum.
    CoordinatorRole {
        Voter = "voter",
        Learner = "learner",
    }
}

closed_set! {
    /// What a token is for.
    TokenKind {
        Api = "api",
        Join = "join",
    }
}

closed_set! {
    /// The state of a request under the two-person rule.
    ApprovalState {
        Waiting = "waiting",
        Approved = "approved",
    }
}

closed_set! {
    /// How a notification channel delivers.
    ChannelKind {
        Webhook = "webhook",
        Slack = "slack",
        Email = "email",
    }
}

closed_set! {
    /// What `apply` does with an entry.
    ConfigAction {
        Add = "add",
        Change = "change",
        Remove = "remove",
    }
}

closed_set! {
    /// The kinds of entries in a configuration file.
    #[derive(serde::Deserialize)]
    #[serde(field_identifier, rename_all = "lowercase")]
    ConfigKind {
        Vault = "vault",
        Policy = "policy",
        Item = "item",
        Rule = "rule",
        Limit = "limit",
        Channel = "channel",
        Plan = "plan",
    }
}
