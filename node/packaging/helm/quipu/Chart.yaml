apiVersion: v2
name: quipu
description: One organisation's nodes of a Quipu ledger, with an optional gateway, SQL mirror, witness and relayer
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.30.0-0"
