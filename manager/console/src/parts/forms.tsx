import { Button, type ButtonProps, Code, CopyButton, Group, Modal, Stack, Text } from "@mantine/core";
import { Fragment, type ReactNode, createContext, use, useEffect, useState } from "react";
import { type Answer, type Live, Refused, request } from "../api";
import { Conflict, type Draft, draftOf, save } from "../drafts";
import { date } from "../format";
import { t } from "../i18n";
import { Failure, Loaded } from "./layout";
import { useReach } from "./rights";

export type Fields = Record<string, string>;

type FormProps = {
  verb: string;
  danger?: boolean;
  submit: (fields: Fields, all: FormData) => Promise<unknown>;
  children?: ReactNode;
};

/** What was typed stays when the manager refuses it. The error stays until the next edit. */
export function Form({ verb, danger, submit, children }: FormProps) {
  const [state, setState] = useState<{ busy?: boolean; error?: Error }>({});
  const send = (form: HTMLFormElement) => {
    const all = new FormData(form);
    setState({ busy: true });
    submit(Object.fromEntries(all) as Fields, all).then(
      () => setState({}),
      (error) => setState({ error: labelled(error, form) }),
    );
  };
  return (
    <form
      onChange={() => setState(({ busy }) => ({ busy }))}
      onSubmit={(event) => {
        event.preventDefault();
        send(event.currentTarget);
      }}
    >
      <Stack>
        {children}
        <Failure error={state.error} />
        {state.error instanceof Conflict && <TheirChanges conflict={state.error} />}
        <Group justify="end">
          <Button type="submit" color={danger ? "red.9" : undefined} loading={state.busy}>
            {verb}
          </Button>
        </Group>
      </Stack>
    </form>
  );
}

/** Shows the cluster access of a user or a mapping by name. */
function TheirChanges({ conflict: { before, after } }: { conflict: Conflict }) {
  const reach = useReach();
  const named = (record: object) =>
    JSON.parse(JSON.stringify(record), (key, value) => (key === "clusters" ? reach(value) : value));
  return (
    <div>
      <Difference before={named(before)} after={named(after)} />
    </div>
  );
}

/** Puts the label of the rejected input before the message. The input is in the form, or on the page behind its dialog. */
function labelled(error: Error, form: HTMLFormElement) {
  if (!(error instanceof Refused && error.field)) return error;
  const { field, message } = error;
  const inputs = [form, document.body].flatMap((part) => [...part.querySelectorAll<HTMLInputElement>("[name]")]);
  const keys = field.match(/\w+/g) ?? [];
  const input = [keys.join("."), ...keys.toReversed()].flatMap((key) => inputs.filter(({ name }) => name === key))[0];
  const label = (input?.labels?.[0] ?? input?.querySelector("legend"))?.firstChild?.textContent;
  return new Error(`${label ?? field}: ${message}`);
}

type Opened = { label: string; children: ReactNode };
const SetDialog = createContext<(dialog?: Opened) => void>(() => {});

/** Holds a page's open dialog, so that it outlives its button when a refresh fails or a row changes. */
export function Dialogs({ children }: { children: ReactNode }) {
  const [dialog, setDialog] = useState<Opened>();
  return (
    <SetDialog value={setDialog}>
      {children}
      <Modal
        opened={Boolean(dialog)}
        onClose={() => setDialog(undefined)}
        title={dialog?.label}
        lockScroll={false}
        transitionProps={{ duration: 0 }}
        closeOnClickOutside={false}
        closeButtonProps={{ "aria-label": t("Close") }}
      >
        {dialog?.children}
      </Modal>
    </SetDialog>
  );
}

/** A button that opens a dialog. The children are those of the click, so state that changes belongs in a child component. */
export function Dialog({ look, ...dialog }: Opened & { look?: ButtonProps }) {
  const open = use(SetDialog);
  return (
    <Button {...look} onClick={() => open(dialog)}>
      {dialog.label}
    </Button>
  );
}

/** A form that closes its dialog. When `submit` returns a text, that is a secret, which is shown once. */
export function DialogForm(form: FormProps) {
  const [[secret, setSecret], setDialog] = [useState(""), use(SetDialog)];
  const submit = async (fields: Fields, all: FormData) => {
    const given = await form.submit(fields, all);
    if (typeof given === "string") setSecret(given);
    else setDialog(undefined);
  };
  if (!secret) return <Form {...form} submit={submit} />;
  return (
    <Stack>
      <Text>{t("Copy it now: it is not shown again.")}</Text>
      <Code className="wrap" p="sm">
        {secret}
      </Code>
      <CopyButton value={secret}>
        {({ copied, copy }) => (
          <Button onClick={copy} autoFocus>
            {copied ? t("Copied") : t("Copy")}
          </Button>
        )}
      </CopyButton>
    </Stack>
  );
}

/** A button that asks first. */
export function Ask({ label, look, ...form }: FormProps & { label?: string; look?: ButtonProps }) {
  return (
    <Dialog label={label ?? form.verb} look={look}>
      <DialogForm {...form} />
    </Dialog>
  );
}

/** Reads a record once, and never from a cache. */
function Read<T>({ path, children }: { path: string; children: (answer: Answer<T>) => ReactNode }) {
  const [read, setRead] = useState<Live<Answer<T>>>({});
  useEffect(
    () =>
      void request<T>("GET", path).then(
        (data) => setRead({ data }),
        (error) => setRead({ error }),
      ),
    [path],
  );
  return <Loaded of={read}>{children}</Loaded>;
}

type EditProps<T> = {
  path: string;
  /** Names the button and the action. The default is Edit, then Save. */
  verb?: string;
  /** The body of the PATCH request. Its keys are those of the record. */
  patch: (fields: Fields, all: FormData) => Partial<T>;
  children: (record: T) => ReactNode;
};

/** A button that changes a record, unless another user has changed it since the dialog opened. */
export function Edit<T extends object>(props: EditProps<T>) {
  return (
    <Dialog label={props.verb ?? t("Edit")} look={IN_ROW}>
      <Read<T> path={props.path}>{(read) => <Editing {...props} read={read} />}</Read>
    </Dialog>
  );
}

function Editing<T extends object>({ path, verb, patch, children, read }: EditProps<T> & { read: Answer<T> }) {
  const [draft, setDraft] = useState(draftOf(read));
  const submit = (fields: Fields, all: FormData) => {
    const body = patch(fields, all);
    return save("PATCH", path, body, { ...draft, mine: { ...draft.base, ...body } }, setDraft);
  };
  return (
    <DialogForm verb={verb ?? t("Save")} submit={submit}>
      <Fragment key={draft.etag}>{children(draft.mine)}</Fragment>
    </DialogForm>
  );
}

const HAS_ETAG = /^(users|roles|oidc-providers|clusters|schedules)\//;
const HAS_DEPENDENTS = /^(users|oidc-providers|clusters|personal-access-tokens)\//;
const KINDS: Record<string, string> = {
  user: t("Users"),
  token: t("Tokens"),
  session: t("Sessions"),
  schedule: t("Schedules"),
  "join-token": t("Join tokens"),
  application: t("Applications"),
  host: t("Hosts"),
};
/** A session's name ends with the time of its start in parentheses. */
const nameOf = ({ kind, name }: { kind: string; name: string }) =>
  kind === "session" ? name.replace(/[^(]+(?=\)$)/, (at) => date(at)) : name;

type DeleteProps = { path: string; verb?: string; look?: ButtonProps; onDeleted?: () => void; children?: ReactNode };

/** A button that deletes a record. Its dialog names everything that is deleted with the record. */
export function Delete({ verb = t("Delete"), look = IN_ROW, ...props }: DeleteProps) {
  const form = (read?: Answer<object>) => <Deleting {...props} verb={verb} read={read} />;
  return (
    <Dialog label={verb} look={look}>
      {HAS_ETAG.test(props.path) ? <Read path={props.path}>{form}</Read> : form()}
    </Dialog>
  );
}

function Deleting({ path, verb, onDeleted, children, read }: DeleteProps & { verb: string; read?: Answer<object> }) {
  const [draft, setDraft] = useState<Draft<object>>(draftOf(read ?? { data: {} }));
  const form = (dependents: { kind: string; name: string }[]) => (
    <DialogForm verb={verb} danger submit={() => save("DELETE", path, undefined, draft, setDraft).then(onDeleted)}>
      {children}
      {dependents.length > 0 && <Text>{t("This also removes:")}</Text>}
      {[...new Set(dependents.map(({ kind }) => kind))].map((kind) => (
        <Text key={kind} size="sm">
          <b>{KINDS[kind] ?? kind}:</b> {dependents.flatMap((one) => (one.kind === kind ? nameOf(one) : [])).join(", ")}
        </Text>
      ))}
    </DialogForm>
  );
  if (!HAS_DEPENDENTS.test(path)) return form([]);
  return <Read<Parameters<typeof form>[0]> path={`${path}/dependents`}>{({ data }) => form(data)}</Read>;
}

export const QUIET: ButtonProps = { variant: "default" };
export const IN_ROW: ButtonProps = { variant: "default", size: "compact-sm", fw: 400 };

/** The keys in which two objects differ. */
export function Difference({ before, after }: { before: object | null; after: object | null }) {
  const [was, is] = [new Map(flatten(before)), new Map(flatten(after))];
  const keys = [...new Set([...was.keys(), ...is.keys()])].filter((key) => was.get(key) !== is.get(key));
  return keys.map((key) => (
    <Text key={key} size="xs" ff="monospace" className="wrap">
      {key}: {before && `${was.get(key) ?? t("not set")} → `}
      <b>{is.get(key) ?? t("not set")}</b>
    </Text>
  ));
}

/** The values that are set, by their keys with dots. */
export function flatten(value: unknown, path: string[] = []): [string, string][] {
  if (value == null || String(value) === "") return [];
  if (typeof value !== "object" || (Array.isArray(value) && typeof value[0] !== "object"))
    return [[path.join("."), String(value)]];
  return Object.entries(value).flatMap(([key, inner]) => flatten(inner, [...path, key]));
}
