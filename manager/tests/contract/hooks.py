"""The token that asks, and its user, are the first ones, and have to stay."""

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    is_own = case.path.startswith(("/api/v1/users/", "/api/v1/personal-access-tokens/"))
    if is_own and case.method != "GET" and str(case.path_parameters.get("id")).lstrip("+0") == "1":
        case.path_parameters["id"] = 2
