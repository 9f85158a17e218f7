import { Text } from "@mantine/core";
import { useState } from "react";
import { useMayChange, useUser } from "../api";
import { t } from "../i18n";
import { Ask, QUIET } from "./forms";
import { ClusterSelect, useStartJob } from "./jobs";

/** `owner` is the user who preheated the content, if that is known. `cluster` is the name of the cluster that is chosen at first. */
type Props = { url: string; type: "image" | "file"; owner?: number; cluster?: string };

/** Starts the removal of an image or of files. It is shown only to a user who may remove them. */
export function RemoveButton({ url, type, owner, cluster: suggested = "" }: Props) {
  const [start, user, [chosen, choose]] = [useStartJob(), useUser(), useState<string>()];
  const cluster = chosen ?? suggested;
  const submit = () => start({ type: "delete_task", args: { url, type }, clusters: cluster ? [cluster] : [] });
  return (
    useMayChange(owner ?? user?.id) && (
      <Ask verb={t("Remove")} look={QUIET} danger submit={submit}>
        <Text className="wrap">
          {t(
            "Removes {0} from all connected nodes and seeds of the chosen clusters, and ends its pins. Content in use stays.",
            url,
          )}
        </Text>
        <ClusterSelect value={cluster} onChange={({ target }) => choose(target.value)} />
      </Ask>
    )
  );
}
