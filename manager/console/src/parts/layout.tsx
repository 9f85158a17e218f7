import {
  Alert,
  Anchor,
  Group,
  Pagination,
  Paper,
  SimpleGrid,
  Skeleton,
  Stack,
  Table,
  Text,
  TextInput,
  Title,
} from "@mantine/core";
import { useDebouncedCallback, useDocumentTitle } from "@mantine/hooks";
import { Component, type ReactNode, useEffect, useRef, useState } from "react";
import { Link } from "wouter";
import { type Live, PER_PAGE, Unreachable, query, useMayVisit, useOutage, usePage, useParam } from "../api";
import { t } from "../i18n";

export function Page({
  title,
  about,
  actions,
  children,
}: {
  title: string;
  about?: ReactNode;
  actions?: ReactNode;
  children?: ReactNode;
}) {
  useDocumentTitle(`${title} · d7y`);
  // Keyboards and screen readers go on from here.
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => heading.current?.focus(), []);
  return (
    <Stack maw={1280} mx="auto">
      <Group justify="space-between">
        <div>
          <Title size="h3" ref={heading} tabIndex={-1}>
            {title}
          </Title>
          {about && <Note>{about}</Note>}
        </div>
        <Group gap="xs">{actions}</Group>
      </Group>
      {children}
    </Stack>
  );
}

export function Section({ title, aside, children }: { title?: string; aside?: ReactNode; children: ReactNode }) {
  return (
    <Paper component="section" aria-label={title} withBorder p="md" miw={0}>
      <Stack gap="sm">
        {title && (
          <Group justify="space-between">
            <Title order={2} size="h5">
              {title}
            </Title>
            {aside}
          </Group>
        )}
        <Contained>{children}</Contained>
      </Stack>
    </Paper>
  );
}

/** Peers say what they like: what cannot be shown takes no other section with it. */
export class Contained extends Component<{ children: ReactNode }, { error?: Error }> {
  state: { error?: Error } = {};
  static getDerivedStateFromError = (error: Error) => ({ error });
  componentDidUpdate(before: { children: ReactNode }, was: { error?: Error }) {
    if (was.error && this.state.error && before.children !== this.props.children) this.setState({ error: undefined });
  }
  render = () => (this.state.error ? <Failure error={this.state.error} /> : this.props.children);
}

export function Note({ children }: { children: ReactNode }) {
  return (
    <Text size="sm" c="dimmed">
      {children}
    </Text>
  );
}

export function Failure({ error }: { error?: Error }) {
  return error && <Alert color="red">{error.message}</Alert>;
}

export function Loaded<T>({ of, children }: { of: Live<T>; children: (data: T) => ReactNode }) {
  const outage = useOutage();
  if (of.error instanceof Unreachable && outage) return <Note>{t("Unknown: {0}", of.error.message)}</Note>;
  if (of.error) return <Failure error={of.error} />;
  return of.data === undefined ? <Skeleton h={120} aria-busy /> : children(of.data);
}

export function Figures({ figures }: { figures: [name: string, value: ReactNode, note?: string][] }) {
  return (
    <SimpleGrid cols={{ base: 2, md: figures.length }}>
      {figures.map(([name, value, note]) => (
        <Paper key={name} role="group" aria-label={name} withBorder p="md">
          <Note>{name}</Note>
          <Text fz={{ base: 20, md: 26 }} fw={600}>
            {value}
          </Text>
          <Text size="xs" c="dimmed">
            {note}
          </Text>
        </Paper>
      ))}
    </SimpleGrid>
  );
}

export type Tone = "origin" | "seed" | "node" | "failed" | "step";

export function Dot({ tone, children }: { tone: Tone; children: ReactNode }) {
  return (
    <Text span size="sm" className="dotted">
      <span className="dot" style={{ background: `var(--${tone})` }} />
      <span>{children}</span>
    </Text>
  );
}

/** A link, or only its text if the user may not see the page. */
export function To({ href, children }: { href: string; children: ReactNode }) {
  if (!useMayVisit()(href)) return children;
  return (
    <Anchor component={Link} href={href} inherit fw={500}>
      {children}
    </Anchor>
  );
}

export function ToPeer({ cluster, name }: { cluster: number; name: string }) {
  return <To href={`/peers/one?${query({ cluster, name })}`}>{name}</To>;
}

/** A column that is marked "minor" is hidden in a window that is too narrow for the whole table. */
type Column<T> = [heading: string, cell: (row: T, place: number) => ReactNode, rank?: "minor"];

/** With `total`, `rows` are one page of so many, whose number stands in the address. No more than a page is ever drawn. */
export function Rows<T extends object>({
  rows,
  columns,
  total,
  empty,
}: {
  rows: T[];
  columns: Column<T>[];
  total?: number;
  empty?: string;
}) {
  const [inAddress, [, setInAddress], [own, setOwn]] = [usePage(), useParam("page"), useState(1)];
  const count = total ?? rows.length;
  const pages = Math.ceil(count / PER_PAGE);
  const [page, setPage] =
    total === undefined ? [Math.min(own, pages), setOwn] : [inAddress, (page: number) => setInAddress(String(page))];
  const skipped = total === undefined ? (page - 1) * PER_PAGE : 0;
  return (
    <>
      {rows.length === 0 ? (
        <Note>{empty ?? t("No entries.")}</Note>
      ) : (
        <div className="scroll" tabIndex={0}>
          <Table highlightOnHover className="stacked">
            <Table.Thead>
              <Table.Tr>
                {columns.map(([heading, , rank]) => (
                  <Table.Th key={heading} fw={600} className={rank}>
                    {heading}
                  </Table.Th>
                ))}
              </Table.Tr>
            </Table.Thead>
            <Table.Tbody>
              {rows.slice(skipped, skipped + PER_PAGE).map((row, place) => (
                <Table.Tr key={"id" in row ? String(row.id) : place}>
                  {columns.map(([heading, cell, rank]) => (
                    <Table.Td key={heading} data-label={heading} className={rank}>
                      {cell(row, skipped + place)}
                    </Table.Td>
                  ))}
                </Table.Tr>
              ))}
            </Table.Tbody>
          </Table>
        </div>
      )}
      {(pages > 1 || page > 1) && (
        <Group justify="space-between">
          <Note>{t("{0} in total", count)}</Note>
          <Pagination size="sm" withControls={false} value={page} total={pages} onChange={setPage} />
        </Group>
      )}
    </>
  );
}

/** The page of a list that is at hand. */
export function useCut<T>(all: T[]) {
  const page = usePage();
  return { rows: all.slice((page - 1) * PER_PAGE, page * PER_PAGE), total: all.length };
}

/** Keeps `search` of the address. */
export function Search({ hint }: { hint: string }) {
  const [search, setSearch] = useParam("search");
  const [typed, setTyped] = useState(search);
  const later = useDebouncedCallback(setSearch, 250);
  useEffect(() => setTyped(search), [search]);
  return (
    <TextInput
      type="search"
      label={t("Search")}
      placeholder={hint}
      value={typed}
      flex="1 1 14rem"
      onChange={({ target }) => {
        setTyped(target.value);
        later(target.value);
      }}
    />
  );
}
