"""Producers, consumers and the operator. The clients send only what a step asks for, so an idle topic costs nothing."""
