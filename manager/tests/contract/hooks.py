"""Somebody to ask as, and something to ask for."""

import itertools

import requests
import schemathesis

# One user's changes are paced, and a request that is answered 429 tests nothing.
ASKERS = 8
PASSWORD = "schemathesis"


def post(user, what, **body):
    answer = requests.post(f"http://127.0.0.1:8080/api/v1/{what}", auth=(user, PASSWORD), json=body)
    answer.raise_for_status()
    return answer


users = ["root"] + [post("root", "users", name=f"r{n}", role="root", password=PASSWORD).json()["name"] for n in range(1, ASKERS)]
tokens = [post(user, "personal-access-tokens", name="a").json()["token"] for user in users]
turns = itertools.cycle(tokens)
post("root", "jobs", type="preheat", args={"url": "registry.example/app"})
post("root", "schedules", cron="0 3 * * *", image="registry.example/app")
post("root", "applications", name="a")
post("root", "roles", name="a", permissions=["jobs"])
post("root", "registry-credentials", registry="registry.example", username="a", password="b")
with open("tokens", "w") as file:
    file.write("\n".join(tokens))


@schemathesis.auth(refresh_interval=None)
class InTurns:
    def get(self, case, context):
        return next(turns)

    def set(self, case, token, context):
        case.headers["Authorization"] = f"Bearer {token}"


@schemathesis.hook
def before_call(context, case, kwargs):
    """The askers and their tokens are the first ones, and have to stay."""
    if case.method != "GET" and case.path.startswith(("/api/v1/users/", "/api/v1/personal-access-tokens/")):
        if str(case.path_parameters.get("id")).lstrip("+0") in map(str, range(1, ASKERS + 1)):
            case.path_parameters["id"] = ASKERS + 1
