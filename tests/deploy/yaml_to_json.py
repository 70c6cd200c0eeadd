"""Prints the documents of a YAML file as one JSON list: yaml_to_json.py FILE.

Rejects duplicate keys, of which the parser and Kubernetes would silently drop one.
Exit code 3: this Python has no YAML parser.
"""

import json
import sys

try:
    import yaml
except ImportError:
    sys.exit(3)


class UniqueKeyLoader(yaml.SafeLoader):
    """Rejects duplicate keys."""

    def construct_mapping(self, node, deep=False):
        keys = [key.value for key, _ in node.value]
        duplicates = sorted({key for key in keys if keys.count(key) > 1})
        if duplicates:
            raise yaml.constructor.ConstructorError(
                None, None, f"duplicate keys: {duplicates}", node.start_mark
            )
        return super().construct_mapping(node, deep)


with open(sys.argv[1], encoding="utf-8") as file:
    print(json.dumps(list(yaml.load_all(file, Loader=UniqueKeyLoader))))
