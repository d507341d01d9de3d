"""Prints the node's configuration: the module's settings, merged with those of `extra_config`.

TOML allows each table once, and Terraform cannot parse TOML, so the instance merges the two at its first boot. A key of
`extra_config` replaces the module's, unless other parts of the module depend on its value.
"""

import argparse
import json
import pathlib
import sys
import tomllib
from typing import Any

Table = dict[str, Any]

# The security groups, the services of the instance and the other members rely on these.
FIXED_KEYS = {
    "server": ("listen", "admin", "admin_token_file"),
    "cluster": ("listen", "advertise", "name"),
    "block": ("listen",),
}


def merge(settings: Table, extra: Table) -> None:
    for name, content in extra.items():
        if isinstance(content, list) and name not in settings:
            settings[name] = content
        elif isinstance(content, dict):
            table = settings.setdefault(name, {})
            for key in FIXED_KEYS.get(name, ()):
                if key in table and content.get(key, table[key]) != table[key]:
                    raise ValueError(f"remove {name}.{key}: the module sets it")
            table.update(content)
        elif name in settings:
            raise ValueError(f"write {name} as the table [{name}]")
        else:
            # Released versions of the module put keys without a table into [log].
            settings["log"][name] = content


def add_proxies(settings: Table, ports: dict[str, int], host: str) -> None:
    """Gives each catalog that `ports` names a proxy, which sends engines to the S3 port of `host`."""
    catalogs = settings.get("catalog", [])
    by_name = {catalog.get("name"): catalog for catalog in (catalogs if isinstance(catalogs, list) else [catalogs])}
    scheme = "https" if "certificate" in settings.get("tls", {}) else "http"
    for name, port in ports.items():
        if name not in by_name:
            raise ValueError(f'add a [[catalog]] with name = "{name}", or remove it from catalog_proxy_ports')
        address = f"0.0.0.0:{port}"
        if by_name[name].setdefault("proxy_listen", address) != address:
            raise ValueError(f"remove proxy_listen of the catalog {name}: the module sets it")
        by_name[name].setdefault("proxy_s3_endpoint", f"{scheme}://{host}:9000")


def value_text(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{value_text(key)} = {value_text(inner)}" for key, inner in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(value_text, value)) + "]"
    if isinstance(value, (str, bool)):
        # TOML has JSON's escapes, but rejects surrogate pairs and a raw DEL.
        return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    return str(value)


def document_text(settings: Table) -> str:
    def key_text(key: str) -> str:
        return key if key.isascii() and key.isidentifier() else value_text(key)

    lines = []
    for name, content in settings.items():
        is_repeated = isinstance(content, list)
        for table in content if is_repeated else [content]:
            if not isinstance(table, dict):
                raise ValueError(f"put {name} into a table")  # noqa: TRY004 - the input is wrong, not the caller
            lines.append(f"[[{key_text(name)}]]" if is_repeated else f"[{key_text(name)}]")
            lines += [f"{key_text(key)} = {value_text(value)}" for key, value in table.items()]
            lines.append("")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("settings", type=pathlib.Path, help="the module's settings, as TOML")
    parser.add_argument("inputs", type=pathlib.Path, help="a JSON object with extra_config and catalog_proxy_ports")
    parser.add_argument("--host", required=True, help="the name by which clients reach this node")
    parser.add_argument("--stop-timeout", help="the default of write_back.stop_timeout, if there is a store")
    arguments = parser.parse_args()
    settings, inputs = tomllib.loads(arguments.settings.read_text()), json.loads(arguments.inputs.read_bytes())
    try:
        merge(settings, tomllib.loads(inputs["extra_config"]))
        if arguments.stop_timeout and isinstance(settings.get("write_back"), dict):
            settings["write_back"].setdefault("stop_timeout", arguments.stop_timeout)
        add_proxies(settings, inputs["catalog_proxy_ports"], arguments.host)
        sys.stdout.buffer.write(document_text(settings).encode())
    except ValueError as error:
        sys.exit(f"extra_config is invalid, so the node will not start: {error}")


if __name__ == "__main__":
    main()
