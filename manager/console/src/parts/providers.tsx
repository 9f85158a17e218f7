import { Button, Divider } from "@mantine/core";
import { useEffect, useState } from "react";
import { ONCE, request, type session, setSession, useLive } from "../api";
import { t } from "../i18n";
import { QUIET } from "./forms";
import { Failure } from "./layout";

const BEGUN = "d7y.sign-in";

async function leave(provider: string) {
  const { url } = (await request<{ url: string }>("POST", "sign-in/begin", { provider })).data;
  const state = new URL(url).searchParams.get("state");
  sessionStorage.setItem(BEGUN, JSON.stringify({ state, page: location.href }));
  location.assign(url);
}

/** The cookie alone does not say that this tab has begun it: other ports of the host can set cookies. */
async function comeBack(provider: string, answer: URLSearchParams) {
  const begun: { state: string; page: string } | null = JSON.parse(sessionStorage.getItem(BEGUN) ?? "null");
  sessionStorage.removeItem(BEGUN);
  history.replaceState(null, "", begun?.page ?? "/console/");
  if (!begun || begun.state !== answer.get("state"))
    throw new Error(t("This sign-in was not started in this browser. Sign in again."));
  const code = answer.get("code");
  if (!code) throw new Error(t("The provider refused: {0}", answer.get("error_description") ?? answer.get("error") ?? ""));
  setSession((await request<typeof session>("POST", "sign-in/finish", { provider, code, state: begun.state })).data);
}

/** The way to each OpenID provider, and back from it. */
export function ProviderButtons() {
  const providers = useLive<{ providers: string[] }>("sign-in", ONCE).data?.providers ?? [];
  const [state, setState] = useState<{ at?: string; error?: Error }>({});
  const fail = (error: Error) => setState({ error });
  useEffect(() => {
    const at = location.pathname.match(/^\/console\/sign-in\/([^/]+)$/)?.[1];
    if (!at) return;
    setState({ at });
    comeBack(at, new URLSearchParams(location.search)).catch(fail);
  }, []);
  return (
    <>
      <Failure error={state.error} />
      {providers.map((name) => (
        <Button key={name} {...QUIET} loading={state.at === name} onClick={() => leave(name).catch(fail)}>
          {t("Sign in with {0}", name)}
        </Button>
      ))}
      {providers.length > 0 && <Divider label={t("or")} />}
    </>
  );
}
