import {
  Alert,
  AppShell,
  Box,
  Burger,
  Button,
  Code,
  Group,
  NavLink,
  Stack,
  Text,
  TextInput,
  Title,
  useComputedColorScheme,
  useMantineColorScheme,
} from "@mantine/core";
import { useDisclosure, useMediaQuery } from "@mantine/hooks";
import { Link, Redirect, Route, Switch, useLocation } from "wouter";
import { request, session, setSession, useMayVisit, useOutage, useOverview, useUser } from "./api";
import { useIsLive } from "./events";
import { language, switchLanguage, t } from "./i18n";
import { AuditPage } from "./pages/audit";
import { ClusterPage, WhichClusterPage } from "./pages/cluster";
import { HostsPage } from "./pages/hosts";
import { ImagesPage } from "./pages/images";
import { ClustersPage, OverviewPage } from "./pages/overview";
import { PeerPage, PeersPage } from "./pages/peers";
import { AccountPage, TokensPage, UserPage, UsersPage } from "./pages/people";
import { NewPreheatPage } from "./pages/new-preheat";
import { PreheatPage } from "./pages/preheat";
import { PreheatsPage } from "./pages/preheats";
import { ProvidersPage } from "./pages/providers";
import { RegistriesPage } from "./pages/registries";
import { RolesPage } from "./pages/roles";
import { SettingsPage } from "./pages/settings";
import { Dialogs, Form, IN_ROW } from "./parts/forms";
import { Contained, Dot, Note, Page, Section } from "./parts/layout";
import { ProviderButtons } from "./parts/providers";
import logo from "./logo.svg";

/** The menu's groups. A link is shown to users who may see its page. */
const MENU: [heading: string, links: [href: string, label: string][]][] = [
  [
    t("Status"),
    [
      ["/", t("Overview")],
      ["/clusters", t("Clusters")],
      ["/peers", t("Peers")],
      ["/hosts", t("Hosts")],
    ],
  ],
  [
    t("Content"),
    [
      ["/images", t("Images and models")],
      ["/preheats", t("Preheats")],
      ["/registries", t("Registries")],
    ],
  ],
  [
    t("Access"),
    [
      ["/users", t("Users")],
      ["/roles", t("Roles")],
      ["/tokens", t("Tokens")],
      ["/providers", t("Providers")],
      ["/audit", t("Audit")],
    ],
  ],
  [
    t("System"),
    [
      ["/settings", t("Settings")],
      ["/account", t("Account")],
    ],
  ],
];

function Brand() {
  return (
    <Group gap="xs">
      <img src={logo} alt="" width={28} height={28} />
      <Text fw={700} size="xl">
        d7y
      </Text>
    </Group>
  );
}

function Preferences() {
  const [{ toggleColorScheme }, scheme] = [useMantineColorScheme({ keepTransitions: true }), useComputedColorScheme()];
  return (
    <>
      <Button {...IN_ROW} onClick={switchLanguage} lang={language === "en" ? "zh" : "en"}>
        {language === "en" ? "中文" : "English"}
      </Button>
      <Button {...IN_ROW} onClick={toggleColorScheme}>
        {scheme === "dark" ? t("Light") : t("Dark")}
      </Button>
    </>
  );
}

/** At whatever address was asked for, which is shown afterwards. */
export function SignIn() {
  return (
    <Stack component="main" maw={400} mx="auto" p="md" pt="16vh">
      <Group justify="space-between">
        <Brand />
        <Group gap="xs">
          <Preferences />
        </Group>
      </Group>
      <Section>
        <Title size="h4">{t("Sign in")}</Title>
        <ProviderButtons />
        <Form
          verb={t("Sign in")}
          submit={async (fields) => setSession((await request<typeof session>("POST", "sessions", fields)).data)}
        >
          <TextInput name="name" label={t("User")} autoComplete="username" autoCapitalize="none" required autoFocus />
          <TextInput type="password" name="password" label={t("Password")} autoComplete="current-password" required />
        </Form>
      </Section>
      <Note>
        {t("The first user is root. To reset its password, run this on the manager's host:")}
        <br />
        <Code>d7y-manager --config /etc/d7y/manager.yaml --reset-root-password</Code>
      </Note>
    </Stack>
  );
}

export function Frame() {
  const [[path], [isOpen, menu], overview, user] = [useLocation(), useDisclosure(), useOverview(), useUser()];
  const [isNarrow, mayVisit, outage] = [useMediaQuery("(max-width: 61.99em)"), useMayVisit(), useOutage()];
  const groups = MENU.map(([heading, all]) => ({
    heading,
    links: all.filter(([href]) => user && mayVisit(href)),
  })).filter(({ links }) => links.length > 0);
  const [home, here] = [groups[0]?.links[0][0] ?? "/", `/${path.split("/")[1]}`];
  const signOut = () => request("DELETE", `sessions/${session?.id}`).finally(() => setSession(null));
  const trouble = outage?.message ?? overview.data?.problems[0]?.detail;
  const isLive = useIsLive();
  return (
    <AppShell
      header={{ height: 56 }}
      navbar={{ width: 200, breakpoint: "md", collapsed: { mobile: !isOpen } }}
      padding={{ base: "sm", sm: "lg" }}
      transitionDuration={0}
    >
      <AppShell.Header>
        <Group h="100%" px="md" gap="xs" wrap="nowrap">
          <Burger opened={isOpen} onClick={menu.toggle} hiddenFrom="md" size="sm" aria-label={t("Menu")} aria-expanded={isOpen} />
          <Brand />
          <Box flex={1} />
          <Preferences />
          <Button {...IN_ROW} onClick={signOut}>
            {t("Sign out")}
          </Button>
        </Group>
      </AppShell.Header>
      <AppShell.Navbar p="xs" style={{ overflowY: "auto" }} inert={isNarrow && !isOpen}>
        {groups.map(({ heading, links }) => (
          <Box key={heading} role="group" aria-label={heading} mb="xs">
            <Text size="xs" fw={600} c="dimmed" tt="uppercase" px="sm" py={4}>
              {heading}
            </Text>
            {links.map(([href, label]) => (
              <NavLink
                key={href}
                component={Link}
                href={href}
                label={label}
                aria-current={href === here ? "page" : undefined}
                onClick={menu.close}
                bdrs="md"
                py={6}
              />
            ))}
          </Box>
        ))}
        <Box mt="auto" px="xs">
          <Dot tone={isLive ? "node" : "step"}>{isLive ? t("Live") : t("Refreshing every 3 s")}</Dot>
        </Box>
        <Text size="xs" c="dimmed" p="xs">
          {user?.name} · d7y {overview.data?.version}
        </Text>
      </AppShell.Navbar>
      <AppShell.Main>
        {trouble && (
          <Alert color="red" mb="md" title={trouble}>
            {t("Containers start without the manager.")}
          </Alert>
        )}
        <Contained key={path}>
          <Dialogs>{user ? <Pages home={home} /> : outage && <Page title={t("The console is unavailable")} />}</Dialogs>
        </Contained>
      </AppShell.Main>
    </AppShell>
  );
}

/** Matches only ids that the manager can parse. */
const withId = (page: string) => new RegExp(`^/${page}/(?<id>\\d{1,15})/?$`);

function Pages({ home }: { home: string }) {
  const [[path], mayVisit] = [useLocation(), useMayVisit()];
  if (path === "/" && home !== "/") return <Redirect to={home} replace />;
  if (!mayVisit(path))
    return <Page title={t("No access")} about={t("Your role does not allow this page. Ask an administrator.")} />;
  return (
    <Switch>
      <Route path="/" component={OverviewPage} />
      <Route path="/clusters" component={ClustersPage} />
      <Route path="/clusters/which" component={WhichClusterPage} />
      <Route<{ id: string }> path={withId("clusters")} component={ClusterPage} />
      <Route path="/peers" component={PeersPage} />
      <Route path="/peers/one" component={PeerPage} />
      <Route path="/hosts" component={HostsPage} />
      <Route path="/settings" component={SettingsPage} />
      <Route path="/images" component={ImagesPage} />
      <Route path="/preheats" component={PreheatsPage} />
      <Route path="/preheats/new" component={NewPreheatPage} />
      <Route<{ id: string }> path={withId("preheats")} component={PreheatPage} />
      <Route path="/tokens" component={TokensPage} />
      <Route path="/registries" component={RegistriesPage} />
      <Route path="/users" component={UsersPage} />
      <Route<{ id: string }> path={withId("users")} component={UserPage} />
      <Route path="/roles" component={RolesPage} />
      <Route path="/providers" component={ProvidersPage} />
      <Route path="/audit" component={AuditPage} />
      <Route path="/account" component={AccountPage} />
      <Route>
        <Page title={t("Page not found")} />
      </Route>
    </Switch>
  );
}
