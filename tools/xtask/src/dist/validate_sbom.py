"""Validates the CycloneDX file in the first argument with the CycloneDX project's library.

The schema does not cover licence expressions, package URLs or references, so those are checked as well.
"""

import json
import sys
from importlib import import_module
from pathlib import Path

# Imported by name, because the type checker also runs in the quick tier, which does not install them.
schema, validation, spdx, packageurl = map(
    import_module, ["cyclonedx.schema", "cyclonedx.validation.json", "cyclonedx.spdx", "packageurl"]
)

text = Path(sys.argv[1]).read_text(encoding="utf-8")
if error := validation.JsonStrictValidator(schema.SchemaVersion.V1_6).validate_str(text):
    sys.exit(str(error))
sbom = json.loads(text)
for component in sbom["components"]:
    assert spdx.is_expression(component["licenses"][0]["expression"]), component
    assert str(packageurl.PackageURL.from_string(component["purl"])) == component["purl"], component
listed = sorted(component["bom-ref"] for component in sbom["components"])
used = {reference for entry in sbom["dependencies"] for reference in entry["dependsOn"]}
assert listed == sorted(used), f"components are repeated, unused or missing: {used ^ set(listed)}"
print(f"   the bill of materials is valid, and has {len(listed)} components")
