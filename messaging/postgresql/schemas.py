"""Keeps a service from leaving its inbox and outbox behind in another schema. `move.py` moves them.

Releases 0.2 and 0.3 ignored a `search_path` in the URL or in PGOPTIONS, so their tables can be in a default schema:
`public`, the user's, or one set by ALTER ROLE or ALTER DATABASE.
The row "outbox" in `messaging_control` shows that a set of tables is in use. Its `owner` names the service that
registered it, and is NULL if one of those releases did.
"""

from sqlalchemy import Connection, text

from messaging.errors import OutboxMismatchError

SERVICE = "service:"
"""Prefix of `owner`."""
SANDBOX = "sandbox"
"""The `owner` of tables that only tests use."""

_DEFAULT_SCHEMAS = text("""
    SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relname = 'messaging_control' AND (n.nspname IN ('public', current_user) OR n.nspname IN (
        SELECT btrim(regexp_split_to_table(substr(setting, length('search_path=') + 1), ','), ' "')
        FROM pg_db_role_setting, unnest(setconfig) setting
        WHERE starts_with(setting, 'search_path=')
        AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    ))
    AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
""")
_VISIBLE = text("""
    SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid = to_regclass('messaging_control')
""")


def visible_schema(connection: Connection) -> str | None:
    """Where the `search_path` finds the tables."""
    found: str | None = connection.scalar(_VISIBLE)
    return found


def is_translated(connection: Connection) -> bool:
    """Whether a `schema_translate_map` places the tables. Every release obeyed it."""
    return bool((connection.get_execution_options().get("schema_translate_map") or {}).get(None))


def left_behind(connection: Connection, own: str | None, name: str = "") -> str | None:
    """A schema other than `own` whose tables an earlier release, or the service `name`, has used."""
    for other in connection.scalars(_DEFAULT_SCHEMAS).all():
        if other != own:
            query = f"SELECT owner FROM {_quoted(connection, other)}.messaging_control WHERE name = 'outbox'"  # noqa: S608
            row = connection.exec_driver_sql(query).first()
            if row and row.owner in (None, SERVICE + name):
                return str(other)
    return None


def left_behind_error(other: str, own: str | None) -> OutboxMismatchError:
    """Says how to go on."""
    return OutboxMismatchError(
        f"schema {other} has an inbox and outbox that this service may have used, but its search_path now selects "
        f"{own}: pending events would be lost and duplicates processed. Stop the service and run `python -m messaging "
        f"move-tables --from {other} --yes`; add --empty if they are another service's. Or keep using them with "
        f"search_path={other}"
    )


def _quoted(connection: Connection, name: str) -> str:
    return connection.dialect.identifier_preparer.quote_schema(name)
