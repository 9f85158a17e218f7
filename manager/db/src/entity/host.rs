use super::*;

/// A host that has joined with a token.
#[derive(Debug, Clone, PartialEq, Eq, DeriveEntityModel, DeriveActiveModelBehavior)]
#[sea_orm(table_name = "host")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    /// Unique among those that are not revoked.
    pub name: String,
    /// Its Ed25519 public key, in hex.
    #[sea_orm(unique)]
    pub key: String,
    /// Those of its token, with commas between them.
    pub roles: String,
    /// The name of the only cluster that it may join, from its token.
    pub cluster: Option<String>,
    /// 0 for a Kubernetes Node, which joins with a service account token.
    pub token_id: i64,
    pub created_at: i64,
    /// The latest end of a certificate that it was given.
    pub expires_at: i64,
    pub revoked_at: Option<i64>,
}
