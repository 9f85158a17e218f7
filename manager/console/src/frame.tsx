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
import { request, session, setSession, useOneself, useOutage, useOverview } from "./api";
import { useIsLive } from "./events";
import { language, switchLanguage, t } from "./i18n";
import { AuditPage } from "./pages/audit";
import { ClusterPage, WhichClusterPage } from "./pages/cluster";
import { HostsPage } from "./pages/hosts";
import { ImagesPage } from "./pages/images";
import { ClustersPage, OverviewPage } from "./pages/overview";
import { PeerPage, PeersPage } from "./pages/peers";
import { AccountPage, TokensPage, UserPage, UsersPage } from "./pages/people";
import { NewPreheatPage, PreheatPage, PreheatsPage } from "./pages/preheats";
import { ProvidersPage } from "./pages/providers";
import { RegistriesPage } from "./pages/registries";
import { RolesPage } from "./pages/roles";
import { SettingsPage } from "./pages/settings";
import { Form, IN_ROW } from "./parts/forms";
import { Contained, Dot, Note, Page, Section } from "./parts/layout";
import { ProviderButtons } from "./parts/providers";
import logo from "./logo.svg";

/** The menu's groups. A link is shown to users who have its permission. */
const MENU: [heading: string, links: [href: string, label: string, permission: string][]][] = [
  [
    t("Status"),
    [
      ["/", t("Overview"), "read peers"],
      ["/clusters", t("Clusters"), "read peers"],
      ["/peers", t("Peers"), "read peers"],
      ["/hosts", t("Hosts"), "read hosts"],
    ],
  ],
  [
    t("Content"),
    [
      ["/images", t("Images and models"), "read tasks"],
      ["/preheats", t("Preheats"), "read jobs"],
      ["/registries", t("Registries"), "read registry-credentials"],
    ],
  ],
  [
    t("Access"),
    [
      ["/users", t("Users"), "read users"],
      ["/roles", t("Roles"), "read roles"],
      ["/tokens", t("Tokens"), "keep own personal-access-tokens"],
      ["/providers", t("Providers"), "read oidc-providers"],
      ["/audit", t("Audit"), "read audits"],
    ],
  ],
  [
    t("System"),
    [
      ["/settings", t("Settings"), "read support"],
      ["/account", t("Account"), "keep own users"],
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
  const [[path], [isOpen, menu], overview, { data: user, error }] = [useLocation(), useDisclosure(), useOverview(), useOneself()];
  const isNarrow = useMediaQuery("(max-width: 47.99em)");
  const groups = MENU.map(([heading, all]) => ({
    heading,
    links: all.filter(([, , permission]) => user?.permissions.includes(permission)),
  })).filter(({ links }) => links.length > 0);
  const [home, here] = [groups[0]?.links[0][0] ?? "/", `/${path.split("/")[1]}`];
  const signOut = () => request("DELETE", `sessions/${session?.id}`).finally(() => setSession(null));
  const trouble = (useOutage() ?? error)?.message ?? overview.data?.problems[0]?.detail;
  const isLive = useIsLive();
  return (
    <AppShell
      header={{ height: 56 }}
      navbar={{ width: 200, breakpoint: "sm", collapsed: { mobile: !isOpen } }}
      padding={{ base: "sm", sm: "lg" }}
      transitionDuration={0}
    >
      <AppShell.Header>
        <Group h="100%" px="md" gap="xs" wrap="nowrap">
          <Burger opened={isOpen} onClick={menu.toggle} hiddenFrom="sm" size="sm" aria-label={t("Menu")} aria-expanded={isOpen} />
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
            {t("This page may be out of date. Containers start without the manager.")}
          </Alert>
        )}
        <Contained key={path}>
          <Switch>
            {home !== "/" && (
              <Route path="/">
                <Redirect to={home} replace />
              </Route>
            )}
            <Route path="/" component={OverviewPage} />
            <Route path="/clusters" component={ClustersPage} />
            <Route path="/clusters/which" component={WhichClusterPage} />
            <Route path="/clusters/:id" component={ClusterPage} />
            <Route path="/peers" component={PeersPage} />
            <Route path="/peers/one" component={PeerPage} />
            <Route path="/hosts" component={HostsPage} />
            <Route path="/settings" component={SettingsPage} />
            <Route path="/images" component={ImagesPage} />
            <Route path="/preheats" component={PreheatsPage} />
            <Route path="/preheats/new" component={NewPreheatPage} />
            <Route path="/preheats/:id" component={PreheatPage} />
            <Route path="/tokens" component={TokensPage} />
            <Route path="/registries" component={RegistriesPage} />
            <Route path="/users" component={UsersPage} />
            <Route path="/users/:id" component={UserPage} />
            <Route path="/roles" component={RolesPage} />
            <Route path="/providers" component={ProvidersPage} />
            <Route path="/audit" component={AuditPage} />
            <Route path="/account" component={AccountPage} />
            <Route>
              <Page title={t("There is no such page")} />
            </Route>
          </Switch>
        </Contained>
      </AppShell.Main>
    </AppShell>
  );
}
