"""The entry point of `python -m quipu_spark`, and the script for `spark-submit`."""

import sys
from pathlib import Path

if __name__ == "__main__":
    if not __package__:
        # spark-submit runs this file by its path, perhaps with a Python in which the package is not installed.
        sys.path.append(str(Path(__file__).resolve().parent.parent))
    from quipu_spark._cli import main

    sys.exit(main())
