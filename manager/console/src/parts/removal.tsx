import { type ButtonProps, Text } from "@mantine/core";
import { useState } from "react";
import { useMayChange } from "../api";
import { t } from "../i18n";
import { Dialog, DialogForm, QUIET } from "./forms";
import { ClusterSelect, namesFiles, useStartJob } from "./jobs";

/** `cluster` is the name of the cluster that is chosen at first. */
type Content = { url: string; type?: "image" | "file"; cluster?: string };

/** Starts the removal of an image or of files, if the user may remove what `owner` has preheated. */
export function RemoveButton({ owner, url, look = QUIET, ...content }: Content & { owner: number; look?: ButtonProps }) {
  // A long list of files is preheated in parts, which have `#` and a number after their name.
  return (
    useMayChange(owner) && (
      <Dialog label={t("Remove")} look={look}>
        <Removal url={url.split("#")[0]} {...content} />
      </Dialog>
    )
  );
}

function Removal({ url, type = namesFiles(url) ? "file" : "image", cluster: suggested = "" }: Content) {
  const [start, [cluster, choose]] = [useStartJob(), useState(suggested)];
  const submit = () => start({ type: "delete_task", args: { url, type }, clusters: cluster ? [cluster] : [] });
  return (
    <DialogForm verb={t("Remove")} danger submit={submit}>
      <Text className="wrap">
        {t(
          "Removes {0} from all connected nodes and seeds of the chosen clusters, and ends its pins. Content in use stays.",
          url,
        )}
      </Text>
      <ClusterSelect value={cluster} onChange={({ target }) => choose(target.value)} />
    </DialogForm>
  );
}
