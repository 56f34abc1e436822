//! Logins, users, ACLs and quotas: their requests, and their responses below.

use super::{BOOL, I8, I16, I32, I64, STR, STR_ARRAY, array_of};
use crate::bound::{Field, Kind, field};

const USER: Field = field("user", STR);
const MECHANISM: Field = field("mechanism", I8);
const ITERATIONS: Field = field("iterations", I32);
const TOKEN: Field = field("auth bytes", Kind::Bytes);

const RESOURCE_TYPE: Field = field("resource type", I8);
const RESOURCE: Field = field("resource name", STR);
const PATTERN: Field = field("pattern type", I8);
const PRINCIPAL: Field = field("principal", STR);
const HOST: Field = field("host", STR);
const OPERATION: Field = field("operation", I8);
const PERMISSION: Field = field("permission type", I8);

const ENTITY: Field = field("entity", array_of![field("type", STR), field("name", STR).nullable(0)]);
const KEY: Field = field("key", STR);
const VALUE: Field = field("value", Kind::Fixed(8));

pub(super) mod request {
    use super::*;

    const ANY_RESOURCE: Field = RESOURCE.nullable(0);
    const ANY_PRINCIPAL: Field = PRINCIPAL.nullable(0);
    const ANY_HOST: Field = HOST.nullable(0);

    pub(in crate::kafka::schema) const DESCRIBE_ACLS: &[Field] =
        &[RESOURCE_TYPE, ANY_RESOURCE, PATTERN, ANY_PRINCIPAL, ANY_HOST, OPERATION, PERMISSION];

    pub(in crate::kafka::schema) const CREATE_ACLS: &[Field] =
        &[field("creations", array_of![RESOURCE_TYPE, RESOURCE, PATTERN, PRINCIPAL, HOST, OPERATION, PERMISSION])];

    pub(in crate::kafka::schema) const DELETE_ACLS: &[Field] = &[field(
        "filters",
        array_of![RESOURCE_TYPE, ANY_RESOURCE, PATTERN, ANY_PRINCIPAL, ANY_HOST, OPERATION, PERMISSION],
    )];

    pub(in crate::kafka::schema) const SASL_HANDSHAKE: &[Field] = &[field("mechanism", STR)];

    pub(in crate::kafka::schema) const SASL_AUTHENTICATE: &[Field] = &[TOKEN];

    pub(in crate::kafka::schema) const DESCRIBE_QUOTAS: &[Field] = &[
        field(
            "components",
            array_of![field("entity type", STR), field("match type", I8), field("match", STR).nullable(0)],
        ),
        field("strict", BOOL),
    ];

    pub(in crate::kafka::schema) const ALTER_QUOTAS: &[Field] = &[
        field("entries", array_of![ENTITY, field("ops", array_of![KEY, VALUE, field("remove", BOOL)])]),
        field("validate only", BOOL),
    ];

    pub(in crate::kafka::schema) const DESCRIBE_CREDENTIALS: &[Field] = &[field("users", array_of![USER]).nullable(0)];

    pub(in crate::kafka::schema) const ALTER_CREDENTIALS: &[Field] = &[
        field("deletions", array_of![USER, MECHANISM]),
        field(
            "upsertions",
            array_of![USER, MECHANISM, ITERATIONS, field("salt", Kind::Bytes), field("salted password", Kind::Bytes)],
        ),
    ];
}

pub(super) mod response {
    use super::*;

    const THROTTLE: Field = field("throttle time", I32);
    const ERROR: Field = field("error code", I16);
    const MESSAGE: Field = field("error message", STR).nullable(0);

    pub(in crate::kafka::schema) const SASL_HANDSHAKE: &[Field] = &[ERROR, field("mechanisms", STR_ARRAY)];

    const ACLS: Field = field("acls", array_of![PRINCIPAL, HOST, OPERATION, PERMISSION]);
    const MATCHING: Field = field(
        "matching acls",
        array_of![ERROR, MESSAGE, RESOURCE_TYPE, RESOURCE, PATTERN, PRINCIPAL, HOST, OPERATION, PERMISSION],
    );

    pub(in crate::kafka::schema) const DESCRIBE_ACLS: &[Field] =
        &[THROTTLE, ERROR, MESSAGE, field("resources", array_of![RESOURCE_TYPE, RESOURCE, PATTERN, ACLS])];

    pub(in crate::kafka::schema) const CREATE_ACLS: &[Field] = &[THROTTLE, field("results", array_of![ERROR, MESSAGE])];

    pub(in crate::kafka::schema) const DELETE_ACLS: &[Field] =
        &[THROTTLE, field("filter results", array_of![ERROR, MESSAGE, MATCHING])];

    pub(in crate::kafka::schema) const DESCRIBE_QUOTAS: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        field("entries", array_of![ENTITY, field("values", array_of![KEY, VALUE])]).nullable(0),
    ];

    pub(in crate::kafka::schema) const ALTER_QUOTAS: &[Field] =
        &[THROTTLE, field("entries", array_of![ERROR, MESSAGE, ENTITY])];

    pub(in crate::kafka::schema) const SASL_AUTHENTICATE: &[Field] =
        &[ERROR, MESSAGE, TOKEN, field("session lifetime", I64).since(1)];

    pub(in crate::kafka::schema) const DESCRIBE_CREDENTIALS: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        field("results", array_of![USER, ERROR, MESSAGE, field("credentials", array_of![MECHANISM, ITERATIONS])]),
    ];

    pub(in crate::kafka::schema) const ALTER_CREDENTIALS: &[Field] =
        &[THROTTLE, field("results", array_of![USER, ERROR, MESSAGE])];
}
