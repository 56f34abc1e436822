//! What a request to the admin port needs. Every route and console page names one [`Need`].
use model::controller::security::Role;

use super::{Access, Caller, Principal, Refusal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    pub role: Role,
    pub act: Act,
    /// A caller without a login is refused even while the cluster requires none.
    pub is_security: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Reads names and figures, which a starting node shows too.
    Look,
    /// Reads or writes messages, or reads secrets.
    Use,
    /// Changes the cluster, which the audit log records.
    Change,
}

impl Need {
    pub const VIEW: Self = Self::new(Role::Viewer, Act::Look);
    pub const READ_MESSAGES: Self = Self::new(Role::Viewer, Act::Use);
    pub const SEND_MESSAGES: Self = Self::new(Role::Operator, Act::Use);
    pub const OPERATE: Self = Self::new(Role::Operator, Act::Change);
    pub const SEE_SECURITY: Self = Self { is_security: true, ..Self::new(Role::Admin, Act::Use) };
    pub const ADMINISTER: Self = Self { act: Act::Change, ..Self::SEE_SECURITY };

    pub const fn new(role: Role, act: Act) -> Self {
        Self { role, act, is_security: false }
    }
}

impl Access {
    /// Whether `caller` has what is needed now. Logs nothing.
    ///
    /// # Errors
    /// What the caller lacks.
    pub fn allows(&self, caller: &Caller, need: Need) -> Result<(), Refusal> {
        self.admits(caller)?;
        match &caller.principal {
            Principal::Owner => Ok(()),
            Principal::Anonymous | Principal::Configured(_) if !need.is_security => Ok(()),
            Principal::Anonymous => Err(Refusal::LoginRequired),
            _ if self.user(caller).is_some_and(|user| user.has(need.role)) => Ok(()),
            _ => Err(Refusal::Role(need.role)),
        }
    }

    /// Lets a request in, or logs why not. For more than a look, a starting node must first know its cluster.
    ///
    /// # Errors
    /// What the caller lacks, or `Unsure`.
    pub async fn require(&self, caller: &Caller, need: Need) -> Result<(), Refusal> {
        if need.act != Act::Look && caller.principal != Principal::Owner {
            self.await_membership().await?;
        }
        self.allows(caller, need).map_err(|refusal| self.refuse(caller, refusal))?;
        drop(self.visit(caller));
        Ok(())
    }
}
