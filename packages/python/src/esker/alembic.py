"""Keeps Alembic's autogenerate away from Esker's tables."""

from collections.abc import Mapping


def include_name(name: str | None, type_: str, parent_names: Mapping[str, str | None]) -> bool:
    """Pass this to `context.configure` in `env.py`."""
    if type_ == "schema":
        return name != "esker"
    return not (type_ == "table" and (name or "").startswith("esker_"))
