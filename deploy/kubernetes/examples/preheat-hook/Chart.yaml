apiVersion: v2
name: preheat-hook
description: An application whose new image is on every node before its rollout begins
version: 0.1.0
