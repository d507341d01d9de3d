"""`python3 -m nilas._aws` prints new credentials of a replica, as the `credential_process` of AWS SDKs."""

import json
import os
import sys

from ._error import NilasError
from ._http import Server, path
from ._renewal import TIMEOUT_SECONDS


def main() -> None:
    platform = Server(os.environ["NILAS_PLATFORM_ENDPOINT"], lambda: f"Bearer {os.environ['NILAS_TOKEN']}", TIMEOUT_SECONDS)
    try:
        key = platform.get(path("credentials"))
    except NilasError as error:
        sys.exit(str(error))
    key["SessionToken"] = key.pop("Token")
    print(json.dumps({"Version": 1, **key}))


if __name__ == "__main__":
    main()
